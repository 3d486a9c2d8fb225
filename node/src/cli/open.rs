//! `open`: opens the dashboard in a browser, first starting the daemon or the setup page if necessary. The desktop menu
//! entry and a double click on the program run this command.

mod launch;
pub(super) mod question;

use std::{
    io::{self, IsTerminal as _},
    path::Path,
    time::Duration,
};

use clap::Args;
use p2p_node_api::{client::ApiClient, commands::web::LinkRequest};
use p2p_node_daemon::{
    error::{Kind, Result},
    first_run,
    identity::browser_code::single_use_link,
    settings::{GivenSettings, Settings},
    system_service,
};
use p2p_node_platform::desktop;
use serde::Serialize;

use self::launch::DaemonLauncher;
use super::{
    daemon::make_private,
    global::{GlobalOptions, daemon_client, data_dir},
    output::{self, CliFailure, Printer, call_for_one},
    starting,
};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Arguments of `open`.
#[derive(Args, Clone, Copy, Debug)]
pub struct OpenArgs {
    /// Serve the setup page until setup is complete; `open` runs this in the background
    #[arg(long, hide = true)]
    pub serve_question: bool,
}

/// Output of `open --json`.
#[derive(Serialize)]
struct OpenedPage {
    /// The dashboard's login link.
    url: String,
    /// A link to the same page that does not contain the token.
    #[serde(skip)]
    for_browser: String,
    /// Whether this machine has no network yet, so that the link opens the setup page.
    new: bool,
}

pub(super) async fn run(args: OpenArgs, global: &GlobalOptions, output: &mut Printer) -> Result<(), CliFailure> {
    let client = daemon_client(global)?;
    if args.serve_question {
        return Ok(question::serve(&load_settings(client.data_dir())?).await?);
    }
    let page = match prepare(&client, global).await {
        Ok(page) => page,
        Err(error) => {
            tell_desktop(error.to_string()).await;
            return Err(error.into());
        }
    };
    if !desktop::has_display() {
        output.note_for_people(
            "Open this link in a browser on this machine. From another machine, forward the port with ssh -L.",
        );
    } else if let Err(why) = desktop::open_browser(&page.for_browser) {
        let message = format!("Cannot open a browser: {why}");
        output::warn(&message);
        tell_desktop(format!("{message}. Run `p2p-node open` in a terminal to print the link.")).await;
    } else if !output.is_json() && !io::stdout().is_terminal() {
        // Do not print the secret link, because desktops write the output of a menu entry to a log.
        return Ok(());
    }
    output.result(&page, &page.url)
}

/// Shows `message` as a desktop notification if there is no terminal, as when the program was started from a menu
/// entry.
async fn tell_desktop(message: String) {
    if !io::stderr().is_terminal() && desktop::has_display() && desktop::can_notify() {
        let _also_printed = desktop::notify(message).await;
    }
}

fn load_settings(directory: &Path) -> Result<Settings> {
    Settings::load(directory, None, &GivenSettings::default(), |name| std::env::var_os(name))
}

async fn prepare(client: &ApiClient, global: &GlobalOptions) -> Result<OpenedPage> {
    let directory = client.data_dir();
    match client.check().await {
        // Start only this user's own daemon. The system service must be started by root, which the error message
        // explains.
        Err(why) if why.kind == Kind::NoDaemon && directory == data_dir(global)? => {
            system_service::refuse_root(directory)?;
            let launcher = DaemonLauncher::new(directory)?;
            let settings = load_settings(directory)?;
            launcher.check_mount(&settings)?;
            make_private(directory)?;
            let _turn = launcher.take_turn().await?;
            if first_run::is_new(&settings) && !starting::is_starting(directory) {
                let url = question::link(&launcher).await?;
                return Ok(OpenedPage { for_browser: single_use_link(&url), url, new: true });
            }
            launcher.start_daemon(None).await?;
        }
        checked => checked?,
    }
    let url = call_for_one(client, &LinkRequest {}).await?.url;
    Ok(OpenedPage { for_browser: single_use_link(&url), url, new: false })
}
