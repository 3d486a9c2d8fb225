//! Colour for errors, warnings and the verdict. Only a terminal gets it, and `NO_COLOR` turns it off.

use console::{Style, Term};

/// What a piece of text means to the reader.
#[derive(Clone, Copy)]
pub(super) enum Tone {
    Good,
    Neutral,
    Warning,
    Bad,
}

impl Tone {
    fn style(self) -> Style {
        let bold = Style::new().bold();
        match self {
            Self::Good => bold.green(),
            Self::Neutral => bold,
            Self::Warning => bold.yellow(),
            Self::Bad => bold.red(),
        }
    }

    /// Styles text for standard output.
    pub(super) fn on_stdout(self, text: &str) -> String {
        self.paint(text, &Term::stdout())
    }

    /// Styles text for standard error.
    pub(super) fn on_stderr(self, text: &str) -> String {
        self.paint(text, &Term::stderr())
    }

    fn paint(self, text: &str, stream: &Term) -> String {
        self.style().force_styling(stream.features().colors_supported()).apply_to(text).to_string()
    }
}
