//! TLS for libp2p (specs/tls/tls.md), preferring the fastest cipher for the CPU.
//!
//! libp2p's upgrade prefers ChaCha20 even if both sides have AES instructions, which are six times as fast. Only the
//! cipher order differs here; certificates, verification and protocol are libp2p's.

use std::{
    io,
    net::{IpAddr, Ipv4Addr},
    sync::{Arc, Mutex},
};

use futures::{AsyncRead, AsyncWrite, FutureExt as _, future::BoxFuture};
use futures_rustls::{
    TlsAcceptor, TlsConnector, TlsStream,
    rustls::{
        ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme,
        SupportedCipherSuite,
        client::{
            Resumption,
            danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        },
        crypto::{CryptoProvider, aws_lc_rs},
        pki_types::{CertificateDer, ServerName, UnixTime},
        server::danger::{ClientCertVerified, ClientCertVerifier},
        version::TLS13,
    },
};
use hashlink::LruCache;
use libp2p::{
    PeerId,
    core::{
        UpgradeInfo,
        upgrade::{InboundConnectionUpgrade, OutboundConnectionUpgrade},
    },
    identity::Keypair,
    tls::{certificate, make_client_config, make_server_config},
};
use p2p_node_util::lock;

use super::system;

/// Returns the name of the cipher that this machine asks for. A connection uses AES only if both sides ask for it.
pub(super) fn preferred_cipher() -> &'static str {
    if system::has_aes() { "AES-128-GCM" } else { "ChaCha20-Poly1305" }
}

/// Returns the cipher suites of the crypto library that is faster on this CPU, AES first. On a CPU with VAES but
/// without AVX-512, only ring uses VAES (7.5 GB/s against 4.0 GB/s for aws-lc). With AVX-512, aws-lc is faster.
fn ciphers() -> Vec<SupportedCipherSuite> {
    if system::has_vaes_without_avx512() {
        use futures_rustls::rustls::crypto::ring::cipher_suite::{
            TLS13_AES_128_GCM_SHA256, TLS13_AES_256_GCM_SHA384, TLS13_CHACHA20_POLY1305_SHA256,
        };
        return vec![TLS13_AES_128_GCM_SHA256, TLS13_AES_256_GCM_SHA384, TLS13_CHACHA20_POLY1305_SHA256];
    }
    use aws_lc_rs::cipher_suite::{TLS13_AES_128_GCM_SHA256, TLS13_AES_256_GCM_SHA384, TLS13_CHACHA20_POLY1305_SHA256};
    vec![TLS13_AES_128_GCM_SHA256, TLS13_AES_256_GCM_SHA384, TLS13_CHACHA20_POLY1305_SHA256]
}

/// The TLS connection upgrade.
#[derive(Clone)]
pub struct Tls {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    verifier: Arc<CertificateVerifier>,
}

impl Tls {
    /// The upgrade's protocol id.
    pub const NAME: &'static str = "/tls/1.0.0";

    /// Creates the upgrade with a new certificate signed by `keypair`.
    ///
    /// # Errors
    /// Fails if the certificate cannot be generated.
    pub fn new(keypair: &Keypair) -> io::Result<Self> {
        Self::with_aes_preference(keypair, system::has_aes())
    }

    fn with_aes_preference(keypair: &Keypair, aes: bool) -> io::Result<Self> {
        let mut cipher_suites = ciphers();
        if !aes {
            cipher_suites.reverse();
        }
        let provider = Arc::new(CryptoProvider { cipher_suites, ..aws_lc_rs::default_provider() });
        let verifier = Arc::new(CertificateVerifier { verified: Mutex::new(LruCache::new(CERTIFICATE_CACHE_LEN)) });
        // The certificates are reused from libp2p's configurations.
        let stock_config = make_client_config(keypair, None).map_err(io::Error::other)?;
        let mut client = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone())
            .with_client_cert_resolver(stock_config.client_auth_cert_resolver);
        client.alpn_protocols = stock_config.alpn_protocols;
        // Resumption is disabled, because rustls caches sessions by server name, and peers have no server name.
        client.resumption = Resumption::disabled();
        let stock_config = make_server_config(keypair).map_err(io::Error::other)?;
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(io::Error::other)?
            .with_client_cert_verifier(verifier.clone())
            .with_cert_resolver(stock_config.cert_resolver);
        server.alpn_protocols = stock_config.alpn_protocols;
        server.send_tls13_tickets = 0;
        // The dialler's cipher preference applies, unless this CPU lacks AES instructions.
        server.ignore_client_order = !aes;
        Ok(Self { client: Arc::new(client), server: Arc::new(server), verifier })
    }

    /// Returns the dialler's configuration.
    pub fn client(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.client)
    }

    /// Returns the listener's configuration.
    pub fn server(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.server)
    }

    /// Returns the peer id from the certificates of a completed handshake.
    ///
    /// # Errors
    /// Fails unless there is exactly one valid certificate.
    pub fn peer(&self, certificates: Option<&[CertificateDer<'_>]>) -> io::Result<PeerId> {
        let Some([certificate]) = certificates else {
            return Err(io::Error::other("expected exactly one certificate"));
        };
        if let Some(peer) = lock(&self.verifier.verified).remove(certificate.as_ref()) {
            return Ok(peer);
        }
        Ok(certificate::parse(certificate).map_err(io::Error::other)?.peer_id())
    }
}

impl UpgradeInfo for Tls {
    type Info = &'static str;
    type InfoIter = std::iter::Once<Self::Info>;

    fn protocol_info(&self) -> Self::InfoIter {
        std::iter::once(Self::NAME)
    }
}

impl<C: AsyncRead + AsyncWrite + Send + Unpin + 'static> InboundConnectionUpgrade<C> for Tls {
    type Output = (PeerId, TlsStream<C>);
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Output>>;

    fn upgrade_inbound(self, socket: C, _: Self::Info) -> Self::Future {
        async move {
            let stream = TlsAcceptor::from(self.server()).accept(socket).await?;
            Ok((self.peer(stream.get_ref().1.peer_certificates())?, stream.into()))
        }
        .boxed()
    }
}

impl<C: AsyncRead + AsyncWrite + Send + Unpin + 'static> OutboundConnectionUpgrade<C> for Tls {
    type Output = (PeerId, TlsStream<C>);
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Output>>;

    fn upgrade_outbound(self, socket: C, _: Self::Info) -> Self::Future {
        async move {
            // The libp2p spec forbids SNI, and none is sent for an IP address.
            let server_name = ServerName::IpAddress(IpAddr::V4(Ipv4Addr::UNSPECIFIED).into());
            let stream = TlsConnector::from(self.client()).connect(server_name, socket).await?;
            Ok((self.peer(stream.get_ref().1.peer_certificates())?, stream.into()))
        }
        .boxed()
    }
}

/// Cache capacity: enough for the handshakes that finish at the same time.
const CERTIFICATE_CACHE_LEN: usize = 64;

/// Verifies certificates with libp2p's parser, as the spec requires ("Peer Authentication"): exactly one, currently
/// valid, self-signed, with the host key and its signature. The expected peer id is compared later.
#[derive(Debug)]
struct CertificateVerifier {
    /// Recently verified certificates and their peer ids. Verification costs a fifth of a handshake.
    verified: Mutex<LruCache<Vec<u8>, PeerId>>,
}

impl CertificateVerifier {
    /// Rejects certificate chains. All other checks run with the signature check, which every handshake includes (RFC
    /// 8446, 4.4.3).
    fn reject_chain(intermediates: &[CertificateDer<'_>]) -> Result<(), Error> {
        if intermediates.is_empty() { Ok(()) } else { Err(Error::General("there is more than one certificate".into())) }
    }
}

impl ServerCertVerifier for CertificateVerifier {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Self::reject_chain(intermediates).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("TLS 1.2 is not supported".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let parsed = certificate::parse(certificate)?;
        parsed.verify_signature(signed.scheme, message, signed.signature())?;
        lock(&self.verified).insert(certificate.to_vec(), parsed.peer_id());
        Ok(HandshakeSignatureValid::assertion())
    }

    /// Returns the schemes that libp2p's parser supports, best first.
    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![
            SignatureScheme::ECDSA_NISTP384_SHA384,
            SignatureScheme::ECDSA_NISTP256_SHA256,
            SignatureScheme::ED25519,
            SignatureScheme::RSA_PSS_SHA512,
            SignatureScheme::RSA_PSS_SHA384,
            SignatureScheme::RSA_PSS_SHA256,
            SignatureScheme::RSA_PKCS1_SHA512,
            SignatureScheme::RSA_PKCS1_SHA384,
            SignatureScheme::RSA_PKCS1_SHA256,
        ]
    }
}

impl ClientCertVerifier for CertificateVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Self::reject_chain(intermediates).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ServerCertVerifier::verify_tls12_signature(self, message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ServerCertVerifier::verify_tls13_signature(self, message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ServerCertVerifier::supported_verify_schemes(self)
    }
}

#[cfg(test)]
mod tests {
    use futures_rustls::rustls::{CipherSuite, quic};
    use tokio_util::compat::TokioAsyncReadCompatExt as _;

    use super::*;

    /// Runs a handshake. Returns the peer id that each side sees, and the cipher.
    async fn handshake<D, L>(dialler: D, listener: L) -> io::Result<(PeerId, PeerId, Option<CipherSuite>)>
    where
        D: OutboundConnectionUpgrade<
                TlsTestSocket,
                Output = (PeerId, TlsStream<TlsTestSocket>),
                Error: std::error::Error + Send + Sync + 'static,
            >,
        L: InboundConnectionUpgrade<
                TlsTestSocket,
                Output = (PeerId, TlsStream<TlsTestSocket>),
                Error: std::error::Error + Send + Sync + 'static,
            >,
    {
        let (one, other) = tokio::io::duplex(1 << 16);
        let (info, answer) = (dialler.protocol_info(), listener.protocol_info());
        let (info, answer) = (info.into_iter().next().expect("one"), answer.into_iter().next().expect("one"));
        let dialled = dialler.upgrade_outbound(one.compat(), info);
        let listened = listener.upgrade_inbound(other.compat(), answer);
        let (dialled, listened) = futures::join!(dialled, listened);
        let (dialled, listened) = (dialled.map_err(io::Error::other)?, listened.map_err(io::Error::other)?);
        let suite = dialled.1.get_ref().1.negotiated_cipher_suite().map(|suite| suite.suite());
        Ok((dialled.0, listened.0, suite))
    }

    type TlsTestSocket = tokio_util::compat::Compat<tokio::io::DuplexStream>;

    #[tokio::test]
    async fn negotiates_aes_if_both_have_it_and_interoperates_with_libp2p() -> io::Result<()> {
        let (one, other) = (Keypair::generate_ed25519(), Keypair::generate_ed25519());
        let ids = (other.public().to_peer_id(), one.public().to_peer_id());
        let (aes, chacha) = (CipherSuite::TLS13_AES_128_GCM_SHA256, CipherSuite::TLS13_CHACHA20_POLY1305_SHA256);
        for (dialler, listener, expected) in
            [(true, true, aes), (true, false, chacha), (false, true, chacha), (false, false, chacha)]
        {
            let met = handshake(Tls::with_aes_preference(&one, dialler)?, Tls::with_aes_preference(&other, listener)?)
                .await?;
            assert_eq!(met, (ids.0, ids.1, Some(expected)), "{dialler} {listener}");
        }
        let stock = |keypair| libp2p::tls::Config::new(keypair).map_err(io::Error::other);
        assert_eq!(
            handshake(stock(&one)?, Tls::with_aes_preference(&other, true)?).await?,
            (ids.0, ids.1, Some(chacha))
        );
        assert_eq!(handshake(Tls::with_aes_preference(&one, true)?, stock(&other)?).await?, (ids.0, ids.1, Some(aes)));
        Ok(())
    }

    /// rustls is built with TLS 1.2 for old phones and backup servers, but peers must not negotiate it.
    #[tokio::test]
    async fn peers_refuse_tls_1_2_in_both_directions() -> io::Result<()> {
        let peer = || Tls::new(&Keypair::generate_ed25519());
        let provider = Arc::new(aws_lc_rs::default_provider());
        let versions = [&futures_rustls::rustls::version::TLS12];
        let mut old = peer()?;
        let verifier = old.verifier.clone();
        let client = ClientConfig::builder_with_provider(provider.clone()).with_protocol_versions(&versions);
        let client = client.map_err(io::Error::other)?.dangerous().with_custom_certificate_verifier(verifier);
        old.client = client.with_no_client_auth().into();
        let server = ServerConfig::builder_with_provider(provider).with_protocol_versions(&versions);
        let server = server.map_err(io::Error::other)?.with_no_client_auth();
        old.server = server.with_cert_resolver(old.server.cert_resolver.clone()).into();
        for refusal in [handshake(old.clone(), peer()?).await, handshake(peer()?, old).await] {
            assert!(format!("{refusal:?}").contains("ProtocolVersion"), "{refusal:?}");
        }
        Ok(())
    }

    /// quinn does not expose a connection's cipher, so this test runs the QUIC TLS handshake without quinn.
    #[test]
    fn quic_negotiates_chacha_if_either_side_lacks_aes() -> Result<(), Box<dyn std::error::Error>> {
        for (dialler, listener, expected) in [
            (true, true, CipherSuite::TLS13_AES_128_GCM_SHA256),
            (true, false, CipherSuite::TLS13_CHACHA20_POLY1305_SHA256),
            (false, true, CipherSuite::TLS13_CHACHA20_POLY1305_SHA256),
            (false, false, CipherSuite::TLS13_CHACHA20_POLY1305_SHA256),
        ] {
            let client = Tls::with_aes_preference(&Keypair::generate_ed25519(), dialler)?.client();
            let server = Tls::with_aes_preference(&Keypair::generate_ed25519(), listener)?.server();
            // Initial packets always use AES (RFC 9001, 5.2), so quinn refuses a configuration without it.
            quinn::crypto::rustls::QuicClientConfig::try_from(Arc::clone(&client))?;
            quinn::crypto::rustls::QuicServerConfig::try_from(Arc::clone(&server))?;
            let name = ServerName::try_from("0.0.0.0")?;
            let mut client = quic::ClientConnection::new(client, quic::Version::V1, name, vec![0])?;
            let mut server = quic::ServerConnection::new(server, quic::Version::V1, vec![0])?;
            let mut hello = Vec::new();
            client.write_hs(&mut hello);
            server.read_hs_in_space(&hello, quic::Space::Initial)?;
            let chosen = server.negotiated_cipher_suite().map(|suite| suite.suite());
            assert_eq!(chosen, Some(expected), "{dialler} {listener}");
        }
        Ok(())
    }
}
