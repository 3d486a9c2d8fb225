//! Decodes text files in the encodings that editors write, and normalises Unicode names.

use std::borrow::Cow;

use icu_normalizer::{ComposingNormalizerBorrowed, DecomposingNormalizerBorrowed};

/// Decodes UTF-8, or the encoding that a byte order mark names. Returns `None` if the text is malformed.
pub fn decode(bytes: &[u8]) -> Option<String> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    (!is_malformed).then(|| text.into_owned())
}

/// Normalises a name to NFC. macOS writes `é` as two characters, other systems as one.
pub fn composed(text: &str) -> Cow<'_, str> {
    if text.is_ascii() {
        return Cow::Borrowed(text);
    }
    ComposingNormalizerBorrowed::new_nfc().normalize(text)
}

/// Removes the diacritics from Latin, Greek and Cyrillic letters, and returns the result in NFC.
pub fn without_accents(text: &str) -> Cow<'_, str> {
    if text.is_ascii() {
        return Cow::Borrowed(text);
    }
    let decomposed = DecomposingNormalizerBorrowed::new_nfd().normalize(text);
    composed(&decomposed.replace(|letter| ('\u{300}'..='\u{36f}').contains(&letter), "")).into_owned().into()
}

/// Restores the canonical form of a generated password of `groups` groups that a person has copied from paper. It
/// accepts capitals, spaces or nothing in place of hyphens, O for 0, and I or L for 1. Generated passwords never
/// contain those three letters.
pub fn retyped_password(typed: &str, groups: usize, group_length: usize) -> Option<String> {
    let mut letters = Vec::new();
    for letter in typed.chars() {
        match letter.to_ascii_lowercase() {
            'o' => letters.push('0'),
            'i' | 'l' => letters.push('1'),
            letter if letter.is_ascii_alphanumeric() => letters.push(letter),
            // Keyboards and word processors replace a hyphen with a dash.
            '-' | '\u{2010}'..='\u{2015}' => {}
            letter if letter.is_whitespace() => {}
            _ => return None,
        }
    }
    let fits = letters.len() == groups * group_length;
    fits.then(|| Vec::from_iter(letters.chunks(group_length).map(String::from_iter)).join("-"))
}

/// Returns `text`, followed by its NFC and NFD forms if they differ from it.
pub fn unicode_forms(text: &str) -> Vec<String> {
    let mut forms = vec![text.to_owned()];
    if !text.is_ascii() {
        let others = [composed(text), DecomposingNormalizerBorrowed::new_nfd().normalize(text)];
        forms.extend(others.into_iter().filter(|form| form != text).map(Cow::into_owned));
    }
    forms
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_from_paper_is_read_as_it_was_made() {
        for typed in ["a0c-d1f", "A0C D1F", " aOcdlf\n", "a0c – dIf"] {
            assert_eq!(retyped_password(typed, 2, 3).as_deref(), Some("a0c-d1f"), "{typed}");
        }
        for typed in ["", "a0c-d1", "a0c-d1fg", "a0c+d1f"] {
            assert_eq!(retyped_password(typed, 2, 3), None, "{typed}");
        }
    }

    #[test]
    fn text_is_read_however_it_was_saved() {
        let text = "Zürich *.tmp\r\n";
        let wide = |mark: &[u8], write: fn(u16) -> [u8; 2]| {
            mark.iter().copied().chain(text.encode_utf16().flat_map(write)).collect::<Vec<u8>>()
        };
        let saved = [
            text.as_bytes().to_vec(),
            ["\u{feff}", text].concat().into_bytes(),
            wide(&[0xff, 0xfe], u16::to_le_bytes),
            wide(&[0xfe, 0xff], u16::to_be_bytes),
        ];
        for bytes in saved {
            assert_eq!(decode(&bytes).as_deref(), Some(text), "{bytes:?}");
        }
        assert_eq!(decode(b"Z\xfcrich"), None, "Latin-1 is not UTF-8");
        assert_eq!(decode(&[0xff, 0xfe, 0x41]), None, "half a character is left");
        assert_eq!(decode(b"").as_deref(), Some(""));
    }

    #[test]
    fn composed_and_decomposed_names_are_equivalent() {
        assert_eq!(composed("Zu\u{308}rich"), "Zürich");
        assert_eq!(composed("Zürich"), "Zürich");
        assert!(matches!(composed("plain"), Cow::Borrowed("plain")));
        assert_eq!(unicode_forms("plain"), ["plain"]);
        assert_eq!(unicode_forms("Zürich"), ["Zürich", "Zu\u{308}rich"]);
        assert_eq!(unicode_forms("Zu\u{308}rich"), ["Zu\u{308}rich", "Zürich"]);
    }
}
