//! `watch`: prints additions, updates and removals as they happen.

use clap::Args;
use p2p_node_api::{client::ApiClient, commands::watch::WatchRequest};
use p2p_node_daemon::{report::Update, settings::units::human_size};

use super::{
    columns::Columns,
    local_time,
    output::{CliFailure, Printer, call_checked},
    text,
};

/// Arguments of `watch`.
#[derive(Args, Clone, Copy, Debug)]
pub struct WatchArgs {
    /// First print the updates after POSITION, taken from an earlier update's JSON; 0 prints all current entries
    #[arg(long, value_name = "POSITION")]
    pub since: Option<u64>,
    /// Show UTC time, event, CID, size, version, machine with its id, and the full name
    #[arg(short, long)]
    pub long: bool,
}

/// Prints one line per update until the command or the daemon is stopped.
pub(super) async fn run(args: &WatchArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let mut updates = call_checked(client, &WatchRequest { since: args.since }).await?;
    let mut columns = Columns::new(&['>', '<', '~', '>', '<']).unbuffered();
    while let Some(update) = updates.next(|_| {}).await? {
        if output.is_json() {
            output.json(&update)?;
        } else if args.long {
            output.line(&long_line(&update))?;
        } else {
            columns.row(short_row(&update), output)?;
        }
        // Updates must appear immediately, even through a pipe.
        output.flush()?;
    }
    Ok(())
}

fn short_row(update: &Update) -> Vec<String> {
    vec![
        local_time::format(&update.time),
        format!("{:<7}", text::escape(&update.event)),
        text::escape(&update.name),
        format!("{:>10}", human_size(update.size)),
        text::machine(&update.publisher, update.publisher_label.as_deref()),
    ]
}

fn long_line(update: &Update) -> String {
    format!(
        "{} {:<7} {} {} v{} {} {}",
        text::escape(&update.time),
        text::escape(&update.event),
        text::escape(&update.cid),
        human_size(update.size),
        update.version,
        text::peer(&update.publisher, update.publisher_label.as_deref()),
        text::escape(&update.name),
    )
}
