//! What the check for mass rewrites takes for text.

use crate::history::rewrites::text::is_ordinary_text;

#[test]
fn ordinary_text_is_neither_empty_nor_encoded() {
    let line = "U2FsdGVkX1+3Vb0qk9Qm7fJt2LwZp4yHc8RnE5aGd1sKx6MuTo/Ij0BvNe3YrWhA\n";
    let armoured = format!("-----BEGIN PGP MESSAGE-----\n\n{line}{line}-----END PGP MESSAGE-----\n");
    let texts: [(&[u8], bool); 14] = [
        (b"int main(void) { return 0; }\n", true),
        (b"Gr\xfc\xdfe aus K\xf6ln\r\n", true),
        ("日本語のメモ".as_bytes(), true),
        (b"1\n22\n333\n", true),
        (b"Done", true),
        (b"#define DCE_HWSEQ_BLOCK0_CLOCK_GATE_CONTROL__SHIFT 0x00000010L\n", true),
        (b"", false),
        (b" \n", false),
        (b"Salted__\x93\x01\xfe", false),
        (line.as_bytes(), false),
        (armoured.as_bytes(), false),
        (b"q1Zx0w==\n", false),
        (b"9f 04 c2 7e\n", false),
        (br#"{"iv":"9f04c27e11aa30b2c4d5e6f7","data":"00d1f2e3a4b5c6d7e8f9a0b1c2d3"}"#, false),
    ];
    for (bytes, expected) in texts {
        assert_eq!(is_ordinary_text(bytes), expected, "{}", bytes.escape_ascii());
    }
}
