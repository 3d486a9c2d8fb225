//! Gives `daemon` an option for each row in the table of settings.

use clap::{
    Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches, ValueHint,
    builder::{OsStringValueParser, TypedValueParser as _},
};
use p2p_node_daemon::settings::{GivenSettings, HelpSection, SETTINGS, Setting, Settings, ValueForm, default_settings};

/// The settings on the command line. They are parsed when they are loaded, like those from the other sources.
#[derive(Clone, derive_more::Debug)]
#[debug("SettingOptions {{ .. }}")]
pub struct SettingOptions(pub GivenSettings);

fn with_option() -> impl Iterator<Item = &'static Setting<Settings>> {
    SETTINGS.iter().filter(|setting| setting.section != HelpSection::Hidden)
}

fn option(setting: &Setting<Settings>, defaults: &Settings) -> Arg {
    let option = Arg::new(setting.key).long(setting.key).help(setting.help(defaults));
    let option = match setting.form {
        ValueForm::Switch => {
            option.value_name("BOOL").num_args(0..=1).require_equals(true).default_missing_value("true")
        }
        ValueForm::One(placeholder) => option.value_name(placeholder),
        ValueForm::File => option.value_name("FILE").value_hint(ValueHint::FilePath).value_parser(
            OsStringValueParser::new().try_map(|path| path.into_string().or(Err("the path is not UTF-8"))),
        ),
        ValueForm::Many(placeholder) => option.value_name(placeholder).action(ArgAction::Append),
    };
    match setting.section {
        HelpSection::Heading(heading) => option.help_heading(heading).hide_short_help(true),
        _ => option,
    }
}

impl Args for SettingOptions {
    fn augment_args(command: Command) -> Command {
        let defaults = default_settings();
        let command = command.args(with_option().map(|setting| option(setting, &defaults)));
        command.mut_arg("join", |join| join.conflicts_with("join-file"))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for SettingOptions {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let texts = |setting: &Setting<_>| Some((setting.key, matches.get_many(setting.key)?.cloned().collect()));
        Ok(Self(GivenSettings::of_options(with_option().filter_map(texts))))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}
