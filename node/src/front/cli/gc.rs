//! `gc`.

use super::{
    global::GlobalOptions,
    output::{CliFailure, Printer, single_result, warn_version_mismatch},
    progress::ProgressMeter,
    text,
};
use crate::{
    front::{api::client::ApiClient, commands::gc::GcRequest},
    report::GcReport,
    settings::units::human_size,
};

/// Runs garbage collection and prints how much was freed.
pub(super) async fn run(client: &ApiClient, global: &GlobalOptions, output: &mut Printer) -> Result<(), CliFailure> {
    let answer = client.call(&GcRequest {}).await?;
    warn_version_mismatch(answer.version_difference());
    let meter = ProgressMeter::new("gc", "this node", global);
    let freed: Result<GcReport, _> = single_result(answer, |now| meter.show(now)).await;
    meter.finish();
    let freed = freed?;
    if output.is_json() { output.json(&freed) } else { output.line(&summary(&freed)) }
}

fn summary(freed: &GcReport) -> String {
    let kept = match freed.kept_in_grace {
        0 => String::new(),
        1 => "; 1 unused chunk is kept until its grace period ends".to_owned(),
        some => format!("; {some} unused chunks are kept until their grace period ends"),
    };
    format!("freed {}, {}{kept}", text::chunks(freed.chunks_freed), human_size(freed.bytes_freed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_reports_freed_and_retained_chunks() {
        let freed =
            |chunks_freed, kept_in_grace| GcReport { chunks_freed, bytes_freed: 1 << 20, kept_in_grace, seconds: 0.1 };
        assert_eq!(summary(&freed(1, 0)), "freed 1 chunk, 1.0 MiB");
        let waiting = "freed 2 chunks, 1.0 MiB; 1 unused chunk is kept until its grace period ends";
        assert_eq!(summary(&freed(2, 1)), waiting);
    }
}
