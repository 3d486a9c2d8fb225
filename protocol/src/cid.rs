//! Content addresses: CIDv1 with BLAKE3-256 or SHA2-256 (multiformats/cid, multiformats/multihash).
//!
//! The types support only two codecs, two hash functions and 32-byte digests. Parsing rejects anything else, so other
//! modules never see it.

use std::{fmt, str::FromStr};

use sha2::{Digest as _, Sha256};

/// Size of a binary [`Multihash`]: code, digest length, digest.
pub const MULTIHASH_BYTES: usize = 34;
/// Size of a binary [`Cid`]: version, codec, multihash.
pub const CID_BYTES: usize = 2 + MULTIHASH_BYTES;
/// Maximum length of a CID string, checked first because decoding is quadratic in bases that are not powers of two. In
/// base 2 a CID has 289 characters, or under 600 with an (unsupported) 64-byte hash.
const MAX_TEXT_BYTES: usize = 1024;

/// Encoding of a chunk's bytes.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub enum Codec {
    /// Plain file content (`raw`, 0x55).
    Raw,
    /// A UnixFS node in DAG-PB (`dag-pb`, 0x70).
    DagPb,
}

impl Codec {
    /// Returns the multicodec code, which fits one varint byte.
    pub const fn code(self) -> u8 {
        match self {
            Self::Raw => 0x55,
            Self::DagPb => 0x70,
        }
    }

    /// Returns the codec for a multicodec code, if supported.
    pub const fn from_code(code: u64) -> Option<Self> {
        match code {
            0x55 => Some(Self::Raw),
            0x70 => Some(Self::DagPb),
            _ => None,
        }
    }
}

/// The hash function of an address.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub enum HashCode {
    /// SHA2-256 (0x12): stored and served, but not used for new content.
    Sha2_256,
    /// BLAKE3-256 (0x1e): used for new content.
    Blake3,
}

impl HashCode {
    /// Returns the multicodec code, which fits one varint byte.
    pub const fn code(self) -> u8 {
        match self {
            Self::Sha2_256 => 0x12,
            Self::Blake3 => 0x1e,
        }
    }

    /// Returns the hash function for a multicodec code, if supported.
    pub const fn from_code(code: u64) -> Option<Self> {
        match code {
            0x12 => Some(Self::Sha2_256),
            0x1e => Some(Self::Blake3),
            _ => None,
        }
    }

    /// Computes the 32-byte digest of `bytes`.
    pub fn digest(self, bytes: &[u8]) -> [u8; 32] {
        match self {
            Self::Sha2_256 => Sha256::digest(bytes).into(),
            Self::Blake3 => *blake3::hash(bytes).as_bytes(),
        }
    }
}

/// A hash function and its 32-byte digest.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct Multihash {
    /// The hash function.
    pub code: HashCode,
    /// The hash function's output.
    pub digest: [u8; 32],
}

impl Multihash {
    /// Hashes `bytes` with `code`.
    pub fn of(code: HashCode, bytes: &[u8]) -> Self {
        Self { code, digest: code.digest(bytes) }
    }

    /// Encodes the multihash as 34 bytes.
    pub fn to_bytes(&self) -> [u8; MULTIHASH_BYTES] {
        let mut out = [0; MULTIHASH_BYTES];
        out[0] = self.code.code();
        out[1] = 32;
        out[2..].copy_from_slice(&self.digest);
        out
    }

    /// Parses a binary multihash, rejecting trailing bytes.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, CidError> {
        let [code, length, digest @ ..] = bytes else { return Err(CidError::Length) };
        let code = HashCode::from_code(u64::from(*code)).ok_or(CidError::Hash(u64::from(*code)))?;
        if *length != 32 {
            return Err(CidError::Length);
        }
        let digest = digest.try_into().map_err(|_| CidError::Length)?;
        Ok(Self { code, digest })
    }
}

/// The address of a chunk: a CIDv1 with a supported codec and hash function.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Cid {
    /// Encoding of the chunk's bytes.
    pub codec: Codec,
    /// Hash of the chunk's bytes.
    pub hash: Multihash,
}

impl Cid {
    /// Computes the BLAKE3 CID of `bytes`.
    pub fn of(codec: Codec, bytes: &[u8]) -> Self {
        Self { codec, hash: Multihash::of(HashCode::Blake3, bytes) }
    }

    /// Encodes the CID as 36 bytes.
    pub fn to_bytes(&self) -> [u8; CID_BYTES] {
        let mut out = [0; CID_BYTES];
        out[0] = 1;
        out[1] = self.codec.code();
        out[2..].copy_from_slice(&self.hash.to_bytes());
        out
    }

    /// Parses a binary CID, rejecting trailing bytes. CIDv0 (a bare SHA2-256 multihash) is read as DAG-PB.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, CidError> {
        // Fast path for the canonical form: DAG nodes have a thousand links, and the generic parser is much slower.
        if let [1, codec, hash @ ..] = bytes
            && let (Some(codec), Ok(hash)) = (Codec::from_code(u64::from(*codec)), Multihash::from_bytes(hash))
        {
            return Ok(Self { codec, hash });
        }
        let (generic, length) = read_generic(bytes)?;
        if length == bytes.len() { Self::from_generic(&generic) } else { Err(CidError::Malformed) }
    }

    /// Parses a CID at the start of `bytes` and returns it with its encoded length.
    pub fn read(bytes: &[u8]) -> Result<(Self, usize), CidError> {
        let (generic, length) = read_generic(bytes)?;
        Ok((Self::from_generic(&generic)?, length))
    }

    fn from_generic(generic: &cid::Cid) -> Result<Self, CidError> {
        let codec = Codec::from_code(generic.codec()).ok_or(CidError::Codec(generic.codec()))?;
        let hash = generic.hash();
        let code = HashCode::from_code(hash.code()).ok_or(CidError::Hash(hash.code()))?;
        let digest = hash.digest().try_into().map_err(|_| CidError::Length)?;
        Ok(Self { codec, hash: Multihash { code, digest } })
    }
}

/// A CID in the version in which an archive or a link has it. Other programs look blocks up by these exact bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SpelledCid {
    /// The CID.
    pub cid: Cid,
    pub(crate) is_v0: bool,
}

impl SpelledCid {
    /// Spells `cid` as a CIDv0 if that is `wanted`, and if it can be: for DAG-PB with SHA2-256.
    pub fn v0_if(cid: Cid, wanted: bool) -> Self {
        Self { cid, is_v0: wanted && Cid::from_bytes(&cid.hash.to_bytes()) == Ok(cid) }
    }

    /// Parses a binary CID as [`Cid::from_bytes`] does.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, CidError> {
        let cid = Cid::from_bytes(bytes)?;
        Ok(Self { cid, is_v0: bytes == cid.hash.to_bytes() })
    }

    /// Encodes the CID in its version.
    pub fn to_bytes(&self) -> Vec<u8> {
        if self.is_v0 { self.cid.hash.to_bytes().to_vec() } else { self.cid.to_bytes().to_vec() }
    }
}

impl From<Cid> for SpelledCid {
    fn from(cid: Cid) -> Self {
        Self { cid, is_v0: false }
    }
}

impl fmt::Display for SpelledCid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&cid::Cid::try_from(self.to_bytes()).map_err(|_| fmt::Error)?, f)
    }
}

/// Parses any kind of CID at the start of `bytes` and returns it with its encoded length.
fn read_generic(bytes: &[u8]) -> Result<(cid::Cid, usize), CidError> {
    let rest = &mut &*bytes;
    let generic = cid::Cid::read_bytes(&mut *rest).map_err(|_| CidError::Malformed)?;
    Ok((generic, bytes.len() - rest.len()))
}

impl FromStr for Cid {
    type Err = CidError;

    /// Parses a CIDv1 in any multibase, or a CIDv0. Surrounding text is rejected.
    fn from_str(text: &str) -> Result<Self, CidError> {
        if text.len() > MAX_TEXT_BYTES {
            return Err(CidError::Malformed);
        }
        let decoded = if cid::Version::is_v0_str(text) {
            cid::multibase::Base::Base58Btc.decode(text)
        } else {
            cid::multibase::decode(text).map(|(_, bytes)| bytes)
        };
        Self::from_bytes(&decoded.map_err(|_| CidError::Malformed)?)
    }
}

impl fmt::Display for Cid {
    /// Formats the CID in lower-case base32, the CIDv1 default.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let generic = cid::Cid::try_from(&self.to_bytes()[..]).map_err(|_| fmt::Error)?;
        fmt::Display::fmt(&generic, f)
    }
}

impl fmt::Debug for Cid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Error from parsing a CID.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CidError {
    /// The input is not a CID.
    #[error("this is not a CID")]
    Malformed,
    /// A codec other than `raw` and `dag-pb`.
    #[error("codec 0x{0:x} is not supported: only raw (0x55) and dag-pb (0x70) are")]
    Codec(u64),
    /// A hash function other than BLAKE3 and SHA2-256.
    #[error("hash function 0x{0:x} is not supported: only blake3 (0x1e) and sha2-256 (0x12) are")]
    Hash(u64),
    /// A digest that is not 32 bytes long.
    #[error("the digest is not 32 bytes long")]
    Length,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_form_matches_golden_vector() {
        let cid = Cid::of(Codec::Raw, b"hello world\n");
        assert_eq!(cid.to_string(), "bafkr4ig4ljhnxasawambeqcsymycobuw7ftxdjr3iusquxax2maa5artku");
        assert_eq!(cid.to_string().parse::<Cid>(), Ok(cid));
        assert_eq!(Cid::from_bytes(&cid.to_bytes()), Ok(cid));
        assert_eq!(Multihash::from_bytes(&cid.hash.to_bytes()), Ok(cid.hash));
    }

    #[test]
    fn other_codecs_hashes_and_lengths_are_refused() {
        let mut bytes = Cid::of(Codec::Raw, b"").to_bytes();
        bytes[1] = 0x71;
        assert_eq!(Cid::from_bytes(&bytes), Err(CidError::Codec(0x71)));
        bytes[1] = 0x55;
        bytes[2] = 0x16;
        assert_eq!(Cid::from_bytes(&bytes), Err(CidError::Hash(0x16)));
        assert_eq!("notacid".parse::<Cid>(), Err(CidError::Malformed));
        assert_eq!(Multihash::from_bytes(&[0x1e, 31]), Err(CidError::Length));
        assert_eq!(Multihash::from_bytes(&[]), Err(CidError::Length));
    }

    #[test]
    fn cid_with_surrounding_data_is_rejected() {
        let cid = Cid::of(Codec::DagPb, b"");
        let longer = [&cid.to_bytes()[..], &[0]].concat();
        assert_eq!(Cid::from_bytes(&longer), Err(CidError::Malformed));
        let text = cid::multibase::encode(cid::multibase::Base::Base32Lower, &longer);
        assert_eq!(text.parse::<Cid>(), Err(CidError::Malformed));
        assert_eq!(format!("{cid}aa").parse::<Cid>(), Err(CidError::Malformed));
        assert_eq!(format!("anything/ipfs/{cid}").parse::<Cid>(), Err(CidError::Malformed));
        assert_eq!(cid::multibase::encode(cid::multibase::Base::Base2, cid.to_bytes()).parse(), Ok(cid));
    }

    #[test]
    fn overlong_text_is_rejected_before_decoding() {
        // Decoding sixteen million base-58 digits would take days.
        let text = format!("z{}", "2".repeat(16 << 20));
        assert_eq!(text.parse::<Cid>(), Err(CidError::Malformed));
    }

    #[test]
    fn a_version_0_address_is_read_as_dag_pb() {
        let cid = "QmUNLLsPACCz1vLxQVkXqqLX5R1X345qqfHbsf67hvA3Nn".parse::<Cid>();
        assert!(matches!(cid, Ok(Cid { codec: Codec::DagPb, hash: Multihash { code: HashCode::Sha2_256, .. } })));
    }
}
