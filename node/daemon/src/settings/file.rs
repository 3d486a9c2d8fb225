//! Reads and edits the TOML settings file. Keys are the daemon's options without the leading dashes; an unknown key is
//! an error.

use std::{
    io::{ErrorKind, Read as _, Write as _},
    ops::Range,
    path::Path,
};

use p2p_node_util::{plain_text, similar::most_similar};
use toml_edit::{Decor, Document, DocumentMut, Item, Value};

use super::{
    GivenSettings, HelpSection, SETTINGS, Setting, Settings, ValueForm,
    given::{SettingSource, invalid_file},
    syntax::parse_bool,
};
use crate::error::{Error, Result};

/// The settings file in the data directory.
pub const CONFIG_FILE: &str = "config.toml";

/// Maximum bytes read from the file, ten times the size of a list of 1,000 addresses.
const MAX_BYTES: u64 = 1024 * 1024;

/// Reads the settings file; `None` if it does not exist.
pub(super) fn read(path: &Path) -> Result<Option<GivenSettings>> {
    read_text(path)?.map(|text| parse(&text, path)).transpose()
}

fn read_text(path: &Path) -> Result<Option<String>> {
    let failed =
        |error: std::io::Error| Error::usage(format!("The settings file {} cannot be read: {error}", path.display()));
    let file = match std::fs::File::open(path) {
        Ok(file) => file,
        // A data directory that is not a directory is reported later, when it is created.
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(None),
        Err(error) => return Err(failed(error)),
    };
    let mut bytes = Vec::new();
    file.take(MAX_BYTES).read_to_end(&mut bytes).map_err(failed)?;
    decode(&bytes).map(Some).ok_or_else(|| failed(ErrorKind::InvalidData.into()))
}

/// Sets `key` in a settings file to `texts`, given as on the command line, and keeps all comments and other lines. If
/// `texts` is empty, the key is removed.
///
/// # Errors
/// Fails if the file is invalid after the change, or cannot be written.
pub fn save_setting(path: &Path, key: &str, texts: &[String]) -> Result<()> {
    let failed = |why: String| Error::failed(format!("{key} cannot be set in {}: {why}", path.display()));
    let setting = find_setting(key).map_err(failed)?;
    let old = read_text(path)?.unwrap_or_default();
    let mut document = parse_toml(&old, path)?.into_mut();
    let is_key = |name: &&str| name.replace('_', "-") == key;
    let name = document.iter().map(|(name, _)| name).find(is_key).unwrap_or(key).to_owned();
    let value = match texts {
        [] => None,
        [text] if setting.form == ValueForm::Switch => Some(Value::from(parse_bool(text).map_err(failed)?)),
        [text] => {
            let number = text.parse::<i64>().ok().filter(|number| number.to_string() == *text);
            Some(number.map_or_else(|| Value::from(text), Value::from))
        }
        many => Some(Value::from_iter(many)),
    };
    match (value, document.get_mut(&name).and_then(Item::as_value_mut)) {
        (Some(mut value), Some(old)) => {
            *value.decor_mut() = old.decor().clone();
            *old = value;
        }
        (Some(value), None) => _ = document.insert(&name, Item::Value(value)),
        (None, _) => remove_key(&mut document, &name),
    }
    let new = document.to_string();
    parse(&new, path)?.apply(&mut Settings::new(path)?, &[])?;
    replace(path, &new).map_err(|why| failed(why.to_string()))
}

/// Removes a key, but not the comments above it, which TOML attaches to the key.
fn remove_key(document: &mut DocumentMut, name: &str) {
    let next = document.iter().map(|(name, _)| name).skip_while(|other| *other != name).nth(1).map(str::to_owned);
    let Some((key, _)) = document.remove_entry(name) else { return };
    let above = |decor: &Decor| decor.prefix().and_then(|raw| raw.as_str()).unwrap_or("").to_owned();
    match next.and_then(|next| document.key_mut(&next)) {
        Some(mut next) => {
            let comments = above(key.leaf_decor()) + &above(next.leaf_decor());
            next.leaf_decor_mut().set_prefix(comments);
        }
        None => {
            let comments = above(key.leaf_decor()) + document.trailing().as_str().unwrap_or("");
            document.set_trailing(comments);
        }
    }
}

/// Decodes the file, and repairs characters that editors and web pages insert but TOML forbids: bare CR line endings
/// and Unicode spaces. A line that is already valid is left unchanged, so a quoted value can still contain such a
/// space.
fn decode(bytes: &[u8]) -> Option<String> {
    let text = plain_text::decode(bytes)?.replace("\r\n", "\n").replace('\r', "\n");
    let is_odd_space = |c: char| !c.is_ascii() && c.is_whitespace() || matches!(c, '\u{200b}' | '\u{feff}');
    let repair = |line: &str| {
        if line.contains(is_odd_space) && line.parse::<DocumentMut>().is_err() {
            line.replace(is_odd_space, " ")
        } else {
            line.to_owned()
        }
    };
    Some(text.split_inclusive('\n').map(repair).collect())
}

/// Atomically replaces a file, following symbolic links. The file keeps its mode, because it may contain a join code.
fn replace(path: &Path, text: &str) -> std::io::Result<()> {
    let path = p2p_node_platform::canonicalize(path).or_else(|_| std::path::absolute(path))?;
    let mut new = tempfile::NamedTempFile::new_in(path.parent().unwrap_or(&path))?;
    if let Ok(old) = path.metadata() {
        new.as_file().set_permissions(old.permissions())?;
    }
    new.write_all(text.as_bytes())?;
    new.as_file().sync_all()?;
    Ok(new.persist(path).map(drop)?)
}

/// If the value in `line` is not properly quoted for TOML, returns advice that shows the corrected line. A value that
/// may be secret is hidden.
fn with_quotes(line: &str) -> Option<String> {
    /// Longer values are hidden as possible secrets. Every join code and recovery code is longer than this.
    const MAX_SHOWN_BYTES: usize = 40;
    let (key, value) = line.split_once('=')?;
    let key = key.trim();
    let value = value.split(" #").next()?.trim().trim_matches(['"', '\'', '“', '”', '„', '‘', '’']);
    let is_plain = key.bytes().all(|byte| byte.is_ascii_alphabetic() || b"-_".contains(&byte));
    if !is_plain || value.is_empty() || value.starts_with('[') || line.parse::<DocumentMut>().is_ok() {
        return None;
    }
    let is_secret = key == "join" || value.len() > MAX_SHOWN_BYTES || value.contains("://");
    Some(format!("write it with straight quotes: {key} = {}", Value::from(if is_secret { "…" } else { value })))
}

/// Returns the setting with this key, in which underscores may replace the dashes.
fn find_setting(key: &str) -> Result<&'static Setting<Settings>, String> {
    let known = || SETTINGS.iter().filter(|setting| setting.section != HelpSection::Hidden);
    known().find(|setting| setting.key == key.replace('_', "-")).ok_or_else(|| {
        let nearest = most_similar(key, known().map(|setting| setting.key));
        let tip = nearest.map(|nearest| format!(" (did you mean `{nearest}`?)")).unwrap_or_default();
        format!("unknown field `{}`{tip}", key.escape_debug())
    })
}

/// Returns the number, from 1, of the line in which `span` starts.
fn line_of(text: &str, span: Option<Range<usize>>) -> usize {
    1 + text.bytes().take(span.map_or(0, |span| span.start)).filter(|byte| *byte == b'\n').count()
}

fn parse_toml<'a>(text: &'a str, path: &Path) -> Result<Document<&'a str>> {
    // The parser's full error quotes the line, which would leak a join code.
    Document::parse(text).map_err(|error| {
        let line = line_of(text, error.span());
        let advice = text.lines().nth(line - 1).and_then(with_quotes);
        let message = advice.unwrap_or_else(|| error.message().trim_end().replace('\n', ", "));
        invalid_file(path, &format!("line {line}: {message}"))
    })
}

/// Returns a value as text, whether or not it is in quotes.
fn text_of(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.value().clone()),
        Value::Integer(number) => Some(number.value().to_string()),
        Value::Boolean(is_on) => Some(is_on.value().to_string()),
        _ => None,
    }
}

fn parse(text: &str, path: &Path) -> Result<GivenSettings> {
    let document = parse_toml(text, path)?;
    let mut given = GivenSettings::default();
    for (name, item) in document.iter() {
        let line = line_of(text, document.key(name).and_then(|key| key.span()));
        let invalid = |why: String| invalid_file(path, &format!("line {line}: {why}"));
        let setting = find_setting(name).map_err(invalid)?;
        let texts = match (item.as_array(), setting.form) {
            (Some(list), ValueForm::Many(_)) => list.iter().map(text_of).collect(),
            _ => item.as_value().and_then(text_of).map(|text| vec![text]),
        };
        let texts = texts.ok_or_else(|| invalid(format!("{name}: expected one value, in quotes")))?;
        if given.0.insert(setting.key, (SettingSource::File(path.to_owned(), line), texts)).is_some() {
            return Err(invalid(format!("{} is set twice", setting.key)));
        }
    }
    Ok(given)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(text: &str) -> Result<Settings> {
        let mut settings = Settings::new(Path::new("/d"))?;
        parse(&decode(text.as_bytes()).expect("UTF-8"), Path::new("f"))?.apply(&mut settings, &[])?;
        Ok(settings)
    }

    #[test]
    fn odd_spaces_quotes_and_line_ends_give_the_same_settings() {
        for text in [
            "replicas = '2'\nlabel = 'nas'",
            "replicas = 2\rlabel = 'nas'\r",
            "replicas\u{a0}=\u{a0}2\nlabel = 'nas'\u{a0}\n",
            "\u{200b}replicas = 2\u{202f}# mine\r\n\u{a0}\r\n\u{3000}label = 'nas'",
        ] {
            let read = load(text).expect(text);
            assert_eq!((read.replicas, read.label.as_str()), (2, "nas"), "{text:?}");
        }
        assert_eq!(decode("label = 'a\u{a0}b'".as_bytes()).as_deref(), Some("label = 'a\u{a0}b'"));
    }

    #[test]
    fn saved_settings_get_their_types_and_keep_comments() -> Result<(), Box<dyn std::error::Error>> {
        let directory = tempfile::tempdir()?;
        let path = directory.path().join(CONFIG_FILE);
        let old = "\u{feff}# mine\r\n no_mdns=false # why\r\nlisten = [\n':1',\n]\n# above\nrelay = true\nhttps = true";
        std::fs::write(&path, old)?;
        for (key, value) in [("no-mdns", "yes"), ("replicas", "2"), ("label", "007"), ("listen", ":2")] {
            save_setting(&path, key, &[value.to_owned()])?;
        }
        save_setting(&path, "relay", &[])?;
        assert!(save_setting(&path, "role", &["heavy".to_owned()]).is_err());
        assert_eq!(
            std::fs::read_to_string(path)?,
            "# mine\n no_mdns=true # why\nlisten = \":2\"\n# above\nhttps = true\nreplicas = 2\nlabel = \"007\"\n"
        );
        Ok(())
    }

    #[test]
    fn errors_name_the_key_and_line() {
        for (text, expected) in [
            ("replicas = 2\nreplcas = 3", "line 2: unknown field `replcas` (did you mean `replicas`?)"),
            ("replicas = 'x'", "line 1: replicas"),
            ("replicas = 300", "line 1: replicas"),
            ("capacity = '10 apples'", "capacity"),
            ("capacity = -1", "is not a size"),
            ("label = ['a']", "expected one value"),
            ("no-mdns = true\nno_mdns = true", "line 2: no-mdns is set twice"),
            ("bootstrap = ['localhost']", "bootstrap"),
            ("\ntrash-period = 3 months # or so", "line 2: write it with straight quotes: trash-period = \"3 months\""),
            ("label = “nas”", "label = \"nas\""),
            ("join = p2p1secret", "join = \"…\""),
            ("[net]\nlisten = 3", "unknown field `net`"),
            ("listen", "line 1"),
        ] {
            assert!(load(text).is_err_and(|why| why.message.contains(expected)), "{text}: {:?}", load(text).err());
        }
    }
}
