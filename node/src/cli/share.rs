//! `share [REF]`: creates, revokes and lists share links.

use std::time::Duration;

use clap::Args;
use p2p_node_api::{
    client::ApiClient,
    commands::share::{ShareListRequest, ShareRequest, ShareStopRequest},
};
use p2p_node_daemon::{
    report::{GrantState, ShareLine},
    settings::units::parse_duration,
};

use super::{
    columns::Columns,
    local_time,
    output::{self, CliFailure, Printer, single_result},
    text,
};

/// Arguments of `share`.
#[derive(Args, Clone, Debug)]
pub struct ShareArgs {
    /// File or folder: NAME/path, NAME@VERSION/path, or a path in a synced folder [default: list the links]
    #[arg(value_name = "REF")]
    pub reference: Option<String>,
    /// How long the link lasts, 366d at most [default: 7d]
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_duration, requires = "reference")]
    pub lifetime: Option<Duration>,
    /// Revoke the link with this id or address, on all machines
    #[arg(long, value_name = "ID", conflicts_with_all = ["reference", "lifetime"])]
    pub stop: Option<String>,
}

/// Creates or revokes a share link, or lists the links.
pub(super) async fn run(args: ShareArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let is_stop = args.stop.is_some();
    let seconds = args.lifetime.map(|lifetime| lifetime.as_secs());
    let answer = match (args.reference, args.stop) {
        (Some(reference), _) => client.call(&ShareRequest { reference, seconds }).await?,
        (None, Some(id)) => client.call(&ShareStopRequest { id }).await?,
        (None, None) => return list(client, output).await,
    };
    let line = single_result(answer, |_| {}).await?;
    if output.is_json() {
        return output.json(&line);
    }
    let reference = text::escape(&line.reference);
    let note = if is_stop {
        format!("The link to {reference} was revoked.")
    } else {
        output.line(&text::escape(&line.url))?;
        output.flush()?;
        let until = local_time::format(&line.until);
        format!("The link opens {reference} until {until}. To revoke it: p2p-node share --stop {}", line.id)
    };
    output.note_unless_quiet(&note);
    output::warn_all(&line.warnings);
    Ok(())
}

async fn list(client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let lines = client.call(&ShareListRequest {}).await?;
    let mut columns = Columns::new(&['<'; 4]);
    let row = |line: ShareLine| {
        line.warnings.iter().for_each(|warning| output::warn(&text::escape(warning)));
        let state = match line.state {
            GrantState::Active => format!("until {}", local_time::format(&line.until)),
            GrantState::Sleeping => format!("sleeping; expires {}", local_time::format(&line.until)),
            GrantState::Ended => "ended".to_owned(),
        };
        let row = [line.id, line.reference, state, line.url];
        row.iter().map(|cell| text::escape(cell)).collect()
    };
    if columns.add_results(lines, row, output).await? == 0 {
        output.note_for_people("There are no links. Create one with `p2p-node share NAME/path`.");
    }
    columns.finish(output)
}
