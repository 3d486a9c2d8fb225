//! Turns the declarations in [`table`](super::table) into the struct `Settings` and the list `SETTINGS`.

use std::path::Path;

use super::syntax::{ValueForm, ValueSyntax};

/// Where the help lists a setting.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HelpSection {
    /// Among the few options of the short help.
    Common,
    /// Under this heading of the long help.
    Heading(&'static str),
    /// Nowhere. The setting is for tests, and is read only from the environment.
    Hidden,
}

/// One setting of the struct `S`. Its option, its variable and its key in the file all derive from `key`.
pub struct Setting<S> {
    /// The option's name without the leading dashes.
    pub key: &'static str,
    /// Where the help lists it.
    pub section: HelpSection,
    /// How many values it takes.
    pub form: ValueForm,
    /// The help text, which may end with `[default: …]`.
    pub description: &'static str,
    /// Parses and stores the given texts, and returns warnings about them.
    pub(super) set: fn(&mut S, &[String]) -> Result<Vec<String>, String>,
    /// Returns the value in the option's syntax, or `None` if it is secret or the node chooses it.
    pub show: fn(&S) -> Option<String>,
}

impl<S> Setting<S> {
    /// Returns the name of the environment variable.
    pub fn variable(&self) -> String {
        format!("P2P_NODE_{}", self.key.to_uppercase().replace('-', "_"))
    }

    /// Returns the description, followed by the value in `defaults` unless it describes the default itself.
    pub fn help(&self, defaults: &S) -> String {
        let description = self.description.trim();
        match (self.show)(defaults) {
            Some(default) if !description.ends_with(']') && default != "false" => {
                format!("{description} [default: {default}]")
            }
            _ => description.to_owned(),
        }
    }
}

/// A field that holds one, an optional or several values of type `T`.
pub(super) trait ValueHolder<T> {
    fn hold(&mut self, values: Vec<T>);
    fn values(&self) -> &[T];
}

impl<T> ValueHolder<T> for T {
    fn hold(&mut self, values: Vec<T>) {
        values.into_iter().for_each(|value| *self = value);
    }

    fn values(&self) -> &[T] {
        std::slice::from_ref(self)
    }
}

impl<T> ValueHolder<T> for Option<T> {
    fn hold(&mut self, mut values: Vec<T>) {
        *self = values.pop();
    }

    fn values(&self) -> &[T] {
        self.as_slice()
    }
}

impl<T> ValueHolder<T> for Vec<T> {
    fn hold(&mut self, values: Vec<T>) {
        *self = values;
    }

    fn values(&self) -> &[T] {
        self
    }
}

impl<T> ValueSyntax<T> {
    pub(super) fn store(
        &self,
        field: &mut impl ValueHolder<T>,
        texts: &[String],
        data_dir: &Path,
    ) -> Result<Vec<String>, String> {
        let values: Vec<T> = texts.iter().map(|text| (self.parse)(text, data_dir)).collect::<Result<_, _>>()?;
        let warnings = texts.iter().zip(&values).filter_map(|(text, value)| (self.doubt)(text, value)).collect();
        field.hold(values);
        Ok(warnings)
    }

    pub(super) fn display(&self, field: &impl ValueHolder<T>) -> Option<String> {
        let shown = Vec::from_iter(field.values().iter().filter_map(self.show));
        if shown.is_empty() { self.unset.map(str::to_owned) } else { Some(shown.join(", ")) }
    }
}

/// Declares `Settings` and `SETTINGS`. A row of `own_fields` declares a setting with its field, and a row of
/// `other_fields` declares one that is stored in a field of `derived`.
macro_rules! declare_settings {
    (
        derived { $( $(#[doc = $doc:literal])+ pub $name:ident: $type:ty = $initial:expr; )* }
        own_fields { $(
            $(#[doc = $help:literal])+
            $key:literal, $section:ident, $syntax:ident => $field:ident: $field_type:ty = $default:expr;
        )* }
        other_fields { $(
            $(#[doc = $other_help:literal])+
            $other_key:literal, $other_section:ident, $other_syntax:ident => $($place:ident).+;
        )* }
    ) => {
        /// Validated settings of a daemon. Most fields are the daemon's option of the same name.
        #[derive(Clone, Debug)]
        #[non_exhaustive]
        pub struct Settings {
            $( $(#[doc = $doc])+ pub $name: $type, )*
            $( $(#[doc = $help])+ pub $field: $field_type, )*
        }

        /// Returns the defaults, without a data directory.
        pub fn default_settings() -> Settings {
            Settings { $( $name: $initial, )* $( $field: $default, )* }
        }

        /// All settings. If one source has two keys for a field, the later key wins.
        pub static SETTINGS: &[Setting<Settings>] = &[
            $( declare_settings!(@row $key, $section, $syntax, concat!($($help),+), $field), )*
            $( declare_settings!(@row $other_key, $other_section, $other_syntax, concat!($($other_help),+), $($place).+), )*
        ];
    };
    (@row $key:literal, $section:ident, $syntax:ident, $description:expr, $($place:ident).+) => {
        Setting {
            key: $key,
            section: $section,
            form: syntax::$syntax.form,
            description: $description,
            set: |settings, texts| syntax::$syntax.store(&mut settings.$($place).+, texts, &settings.data_dir),
            show: |settings| syntax::$syntax.display(&settings.$($place).+),
        }
    };
}
pub(super) use declare_settings;
