//! `gc`: runs garbage collection and reports the space that was freed.

use p2p_node_api::{
    client::ApiClient,
    commands::{gc::GcRequest, names::LsRemovedRequest},
};
use p2p_node_daemon::{health::GcResponse, settings::units::human_size};

use super::{
    local_time,
    output::{CliFailure, Printer, call_checked, note},
    progress::ProgressMeter,
};

/// Arguments of `gc`.
#[derive(clap::Args, Clone, Debug)]
pub struct GcArgs {
    /// Stop waiting for unreadable versions of NAME, and delete their data from this machine
    #[arg(long, value_name = "NAME", num_args = 1..)]
    give_up: Vec<String>,
}

/// Runs garbage collection and prints how much was freed.
pub(super) async fn run(arguments: GcArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let answer = call_checked(client, &GcRequest { give_up: arguments.give_up }).await?;
    let freed = ProgressMeter::new("gc", "this machine", output).follow(answer).await?;
    if !output.is_quiet()
        && let Ok(mut trash) = client.call(&LsRemovedRequest::default()).await
        && let Ok(Some(_)) = trash.next(|_| {}).await
    {
        note(
            "gc does not empty the trash: list it with `p2p-node ls --removed`, and delete an entry early with \
             `p2p-node rm --now NAME`",
        );
    }
    output.result(&freed.report, &summary(&freed))
}

fn summary(GcResponse { report, bytes_in_grace, next_expiry, bytes_overdue, held }: &GcResponse) -> String {
    let mut text = match (report.chunks_freed, report.kept_in_grace) {
        (0, _) if report.bytes_freed > 0 => format!("Freed {} of cache.", human_size(report.bytes_freed)),
        (0, 0) if held.is_empty() => "Nothing to free.".to_owned(),
        (0, _) => "Nothing to free yet.".to_owned(),
        _ => format!("Freed {}.", human_size(report.bytes_freed)),
    };
    if let Some(time) = next_expiry {
        // Dropped versions and interrupted adds count too, so not all of these bytes can be restored.
        let (size, time) = (human_size(*bytes_in_grace), local_time::format(time));
        text += &format!(" {size} of removed or unused files is kept until at least {time}.");
    }
    if *bytes_overdue > 0 {
        text += &format!(" {} will be freed once the other machines know of the removal.", human_size(*bytes_overdue));
    }
    text.extend(held.iter().map(|holder| format!("\n{holder}")));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_says_what_was_freed_and_why_the_rest_waits() {
        let json = r#"{"chunks_freed":2,"bytes_freed":1024,"kept_in_grace":1,"seconds":0.5}"#;
        let mut response: GcResponse = serde_json::from_str(json).expect("the other fields have defaults");
        assert_eq!(summary(&response), "Freed 1.0 KiB.");
        response.report.chunks_freed = 0;
        assert_eq!(summary(&response), "Freed 1.0 KiB of cache.");
        (response.report.bytes_freed, response.bytes_overdue) = (0, 5);
        assert_eq!(
            summary(&response),
            "Nothing to free yet. 5 B will be freed once the other machines know of the removal."
        );
    }
}
