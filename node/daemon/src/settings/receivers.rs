//! Parses the destinations of alerts: a command or a URL. Either may contain a secret, so only part of it is displayed.

use std::{
    path::{Path, PathBuf},
    str::FromStr,
};

use p2p_node_platform::shell;
use url::Url;

/// A program and its arguments. It is run directly, not through a shell.
#[derive(Clone, PartialEq, Eq, Debug, derive_more::Display)]
#[display("{}", program.display())]
pub struct AlertCommand {
    /// A path, or a name to look up in `PATH`.
    pub program: PathBuf,
    /// The program's arguments.
    pub arguments: Vec<String>,
}

impl FromStr for AlertCommand {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // If the whole text names an existing file, do not split it, because the path may contain spaces.
        let words =
            if Path::new(text).is_file() { Some(vec![text.to_owned()]) } else { shlex::split(&shell::to_posix(text)) };
        let mut words = words.ok_or("a quotation mark is not closed")?.into_iter();
        let program = words.next().ok_or("the command is empty")?;
        Ok(Self { program: shell::in_home(&program).unwrap_or(program).into(), arguments: words.collect() })
    }
}

/// An HTTP or HTTPS address, which may have a user and a password.
#[derive(Clone, PartialEq, Eq, Debug, derive_more::Display)]
#[display("{}", _0.origin().ascii_serialization())]
pub struct AlertUrl(pub Url);

impl FromStr for AlertUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        url.map(Self).ok_or_else(|| "this is not an address that begins with https:// or http://".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_is_split_into_words_and_nothing_is_expanded() {
        let command: AlertCommand = "mail -s 'The store' $USER".parse().expect("a command");
        assert_eq!(command.arguments, ["-s", "The store", "$USER"]);
        assert_eq!(command.to_string(), "mail");
        assert!(["", "mail 'a"].iter().all(|text| text.parse::<AlertCommand>().is_err()));
    }

    #[test]
    fn url_is_displayed_without_its_secrets() {
        let url: AlertUrl = " https://me:secret@example.org/topic\n".parse().expect("an address");
        assert_eq!(url.to_string(), "https://example.org");
        assert!(["example.org/topic", "nas:8080", "file:///a"].iter().all(|text| text.parse::<AlertUrl>().is_err()));
    }
}
