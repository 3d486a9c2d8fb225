//! `open`: shows the dashboard, and starts what that takes. A menu entry and a double click run it.

mod launch;
pub(super) mod question;

use std::{
    io::{self, IsTerminal as _},
    path::Path,
    time::Duration,
};

use clap::Args;
use p2p_node_api::client::ApiClient;
use p2p_node_daemon::{
    error::{Kind, Result},
    first_run,
    identity::browser_code::single_use_link,
    settings::{PartialSettings, Settings},
    system_service,
};
use p2p_node_platform::desktop;
use serde::Serialize;

use self::launch::DaemonLauncher;
use super::{
    daemon::make_private,
    global::{GlobalOptions, data_dir},
    output::{self, CliFailure, Printer},
    starting,
    web::DashboardLinks,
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
    /// The link, which logs a browser in.
    url: String,
    /// The same page, without the token.
    #[serde(skip)]
    for_browser: String,
    /// Whether this machine has no network yet, so that the page asks for one.
    new: bool,
}

pub(super) async fn run(
    args: OpenArgs,
    client: &ApiClient,
    global: &GlobalOptions,
    output: &mut Printer,
) -> Result<(), CliFailure> {
    if args.serve_question {
        return Ok(question::serve(&load_settings(client.data_dir())?).await?);
    }
    let page = match prepare(client, global).await {
        Ok(page) => page,
        Err(error) => {
            tell_desktop(error.to_string()).await;
            return Err(error.into());
        }
    };
    if !desktop::has_display() {
        if global.quiet == 0 && !output.is_json() {
            output::note(
                "Open this link in a browser on this machine. From another machine, forward the port with ssh -L.",
            );
        }
    } else if let Err(why) = desktop::open_browser(&page.for_browser) {
        let message = format!("Cannot open a browser: {why}");
        output::warn(&message);
        tell_desktop(format!("{message}. Run `p2p-node open` in a terminal to print the link.")).await;
    } else if !output.is_json() && !io::stdout().is_terminal() {
        // A desktop writes the output of a menu entry into a log, and the link is a secret.
        return Ok(());
    }
    if output.is_json() { output.json(&page) } else { output.line(&page.url) }
}

/// A menu entry has no terminal in which a failure would be seen.
async fn tell_desktop(message: String) {
    if !io::stderr().is_terminal() && desktop::has_display() && desktop::can_notify() {
        let _also_printed = desktop::notify(message).await;
    }
}

fn load_settings(directory: &Path) -> Result<Settings> {
    Settings::load(directory, None, PartialSettings::default(), |name| std::env::var_os(name))
}

async fn prepare(client: &ApiClient, global: &GlobalOptions) -> Result<OpenedPage> {
    let directory = client.data_dir();
    match client.check().await {
        // The system's service is root's to start, as the error says.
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
    let DashboardLinks { link, for_browser } = DashboardLinks::fetch(client).await?;
    Ok(OpenedPage { url: link.url, for_browser, new: false })
}
