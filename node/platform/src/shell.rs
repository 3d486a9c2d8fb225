//! Quotes and expands commands and paths for the user's shell: a POSIX shell, or PowerShell and cmd on Windows.

use std::{
    borrow::Cow,
    env,
    ffi::OsString,
    path::{MAIN_SEPARATOR, Path, PathBuf},
};

/// How an absolute path begins on this system, for use in hints.
pub const ROOT_EXAMPLE: &str = if cfg!(windows) { r"C:\" } else { "/" };

/// Returns this program's arguments. Windows' shells leave `~/` to the program, so it is expanded here.
pub fn arguments() -> Vec<OsString> {
    let expanded = |word: &OsString| in_home(word.to_str().filter(|_| cfg!(windows))?);
    env::args_os().map(|word| expanded(&word).map_or(word, OsString::from)).collect()
}

/// Reads a path as a person has typed it: a leading `~` is the home directory. A shell does not expand it inside quotes
/// or after `=`, and nothing does in a settings file or a service's environment.
pub fn typed_path(typed: impl AsRef<Path>) -> PathBuf {
    let typed = typed.as_ref();
    match (typed.strip_prefix("~"), env::home_dir()) {
        (Ok(rest), Some(home)) => {
            // A final separator says that the path is a directory.
            let has_separator = typed.to_string_lossy().ends_with(std::path::is_separator);
            let whole = PathBuf::from_iter(home.components().chain(rest.components()));
            if has_separator { whole.join("") } else { whole }
        }
        _ => typed.to_owned(),
    }
}

/// Expands text that begins with `~/`. The result uses forward slashes, so that it also works as an exclude pattern.
pub fn in_home(typed: &str) -> Option<String> {
    let rest = typed.strip_prefix('~')?.strip_prefix(std::path::is_separator)?;
    Some(env::home_dir()?.join(rest).to_string_lossy().replace(MAIN_SEPARATOR, "/"))
}

/// Quotes a path for the shell.
pub fn quote(path: &Path) -> String {
    let text = path.display().to_string();
    if cfg!(windows) { quote_for_windows(text) } else { quote_for_posix(text) }
}

/// Returns the arguments of a command of this program, made by replacing each `{}` in `pattern` with the next of
/// `values`. A value that begins with a dash is placed so that it is not read as an option.
///
/// A pattern with a `{}` joins each option to its value, as in `--name={}`, so any other word is positional. A test
/// parses every such pattern in the source with the command line's own definitions.
pub fn arguments_of(pattern: &str, values: &[&str]) -> Vec<String> {
    debug_assert_eq!(pattern.matches("{}").count(), values.len(), "{pattern}");
    let mut unused = values.iter().copied();
    let mut arguments: Vec<String> = Vec::new();
    let mut after_separator = Vec::new();
    for word in pattern.split(' ') {
        let value = if word.contains("{}") { unused.next().unwrap_or_default() } else { "" };
        let filled = word.replace("{}", value);
        if word.starts_with("--") {
            match filled.split_once('=') {
                Some((option, value)) if !value.starts_with('-') => {
                    arguments.extend([option, value].map(str::to_owned))
                }
                _ => arguments.push(filled),
            }
        } else if value.starts_with('-') && word.starts_with("{}") || !after_separator.is_empty() {
            after_separator.push(filled);
        } else {
            arguments.push(filled);
        }
    }
    if !after_separator.is_empty() {
        arguments.push("--".to_owned());
    }
    [arguments, after_separator].concat()
}

/// Returns a command of this program that can be pasted into the user's shell. See [`arguments_of`].
pub fn command(pattern: &str, values: &[&str]) -> String {
    command_line(&arguments_of(pattern, values))
}

/// Returns the command of this program that has these `arguments`, quoted for the user's shell.
pub fn command_line(arguments: &[String]) -> String {
    let quoted = arguments.iter().map(|argument| quote(argument.as_ref()));
    quoted.fold("p2p-node".to_owned(), |line, argument| format!("{line} {argument}"))
}

/// Prepares a command for splitting by POSIX rules. On Windows, its backslashes are escaped, because they are path
/// separators there.
pub fn to_posix(command: &str) -> Cow<'_, str> {
    if cfg!(windows) { escape_backslashes(command).into() } else { command.into() }
}

fn is_plain(text: &str, punctuation: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_alphanumeric() || punctuation.contains(c))
}

fn quote_for_posix(text: String) -> String {
    if is_plain(&text, "/._-+,:@%") { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// Quotes text for PowerShell and cmd, which both accept double quotes. Text that either would expand inside double
/// quotes gets PowerShell's single quotes instead.
fn quote_for_windows(text: String) -> String {
    if is_plain(&text, r"\/._-+:") {
        text
    } else if text.contains(['$', '`', '%', '"', '“', '”', '„']) {
        let doubled = ["'", "‘", "’", "‚", "‛"].iter().fold(text, |text, mark| text.replace(mark, &mark.repeat(2)));
        format!("'{doubled}'")
    } else {
        // A final backslash would escape the quotation mark.
        format!("\"{}\"", text.trim_end_matches('\\'))
    }
}

fn escape_backslashes(command: &str) -> String {
    let mut escaped = String::new();
    let mut open_quote = None;
    for c in command.chars() {
        match c {
            '\\' if open_quote != Some('\'') => escaped.push(c),
            '"' | '\'' if open_quote.is_none() => open_quote = Some(c),
            _ if open_quote == Some(c) => open_quote = None,
            _ => {}
        }
        escaped.push(c);
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_quoted_for_the_shell() {
        assert_eq!(quote_for_posix("/a/b-c.d".into()), "/a/b-c.d");
        assert_eq!(quote_for_posix("/a b/it's".into()), r"'/a b/it'\''s'");
        assert_eq!(quote_for_windows(r"C:\a".into()), r"C:\a");
        assert_eq!(quote_for_windows(r"C:\a b\".into()), r#""C:\a b""#);
        assert_eq!(quote_for_windows(r"C:\$it's".into()), r"'C:\$it''s'");
    }

    #[test]
    fn only_a_leading_tilde_is_the_home_directory() {
        let home = env::home_dir().expect("a home directory");
        assert_eq!(typed_path("~"), home);
        assert_eq!(typed_path("~/My Documents"), home.join("My Documents"));
        assert!(typed_path("~/out/").to_string_lossy().ends_with(MAIN_SEPARATOR));
        for literal in ["./~/a", "~a/b", "a/~", "~$a.docx", ""] {
            assert_eq!(typed_path(literal), Path::new(literal));
        }
    }

    #[cfg(unix)]
    #[test]
    fn a_pasted_command_gets_each_value_as_one_argument() {
        let pasted = |pattern, values: &[&str]| {
            let script = command(pattern, values).replacen("p2p-node", r"printf '%s|'", 1);
            let output = std::process::Command::new("sh").args(["-c", &script]).output().expect("sh runs");
            String::from_utf8(output.stdout).expect("it is text")
        };
        for name in ["My Taxes", "it's", "\"a\"", "a;b", "$HOME", "`a`", "*", "~", "#a", "a\\b", "a\nb"] {
            assert_eq!(pasted("get {}/PATH DIR --force", &[name]), format!("get|{name}/PATH|DIR|--force|"));
        }
        for (pattern, expected) in [
            ("history {}", "history|--|-a b|"),
            ("rm --now {}", "rm|--now|--|-a b|"),
            ("get --merge {} DIR", "get|--merge|--|-a b|DIR|"),
            ("backup add {} TARGET --password-file=FILE", "backup|add|--password-file|FILE|--|-a b|TARGET|"),
            ("add PATH --name={} --reread", "add|PATH|--name=-a b|--reread|"),
        ] {
            assert_eq!(pasted(pattern, &["-a b"]), expected);
        }
    }

    #[test]
    fn backslashes_of_windows_paths_survive_splitting() {
        assert_eq!(escape_backslashes(r#"C:\a "b's\c" 'd\e'"#), r#"C:\\a "b's\\c" 'd\e'"#);
    }
}
