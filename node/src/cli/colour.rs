//! Colours errors, warnings and the health verdict. Colour is used only on a terminal, and `NO_COLOR` turns it off.

use console::{Style, Term};

/// The severity of a piece of text, which determines its colour.
#[derive(Clone, Copy)]
pub(super) enum Tone {
    Good,
    Neutral,
    Warning,
    Bad,
}

impl Tone {
    /// Styles text for standard output.
    pub(super) fn on_stdout(self, text: &str) -> String {
        self.paint(text, &Term::stdout())
    }

    /// Styles text for standard error.
    pub(super) fn on_stderr(self, text: &str) -> String {
        self.paint(text, &Term::stderr())
    }

    fn paint(self, text: &str, stream: &Term) -> String {
        let bold = Style::new().bold();
        let style = match self {
            Self::Good => bold.green(),
            Self::Neutral => bold,
            Self::Warning => bold.yellow(),
            Self::Bad => bold.red(),
        };
        style.force_styling(stream.features().colors_supported()).apply_to(text).to_string()
    }
}
