//! Sets up logging to stderr, which is sparse by default.

use std::io;

use p2p_node_api::log_buffer::LogBuffer;
use p2p_node_daemon::settings::LogFormat;
use p2p_node_platform::console;
use tracing_subscriber::{EnvFilter, Layer as _, fmt, layer::SubscriberExt as _, util::SubscriberInitExt as _};

use super::{global::GlobalOptions, journald::JournalWriter, log_limit::LogRateLimit};

/// Returns the log filter for `-v` and `-q`. It applies unless `RUST_LOG` is set.
fn filter(global: &GlobalOptions, daemon: bool) -> String {
    let level = i16::from(global.verbose) - i16::from(global.quiet);
    let chosen = match (level, daemon) {
        (..=-2, _) => "off",
        (-1, _) => "error",
        // Two harmless libp2p messages are silenced: Kademlia's warning that a lone node cannot bootstrap, and the mDNS
        // error on sending from a brand-new address. Another mDNS module still reports unusable interfaces. QUIC warns
        // every minute of addresses to which there is no route.
        (0, true) => {
            "warn,quinn_udp=error,libp2p_kad=error,libp2p_mdns::behaviour::iface=off,p2p_node=info,p2p_protocol=info"
        }
        (0, false) => "error",
        (1, true) => "info,p2p_node=debug,p2p_protocol=debug",
        (1, false) => "warn,p2p_node=info",
        (2, _) => "debug,p2p_node=trace,p2p_protocol=trace",
        (3.., _) => "trace",
    };
    // Silence the backup library. It logs file names, which may belong to encrypted folders, and its warnings duplicate
    // the backup's own result.
    if level < -1 { chosen.to_owned() } else { format!("{chosen},rustic_core=off") }
}

/// A writer that escapes line breaks, so that each log event stays on one line whatever file names it contains. It
/// relies on the formatter writing each event in one call.
struct OneLine<W>(W);

impl<'a, W: fmt::MakeWriter<'a>> fmt::MakeWriter<'a> for OneLine<W> {
    type Writer = OneLine<W::Writer>;

    fn make_writer(&'a self) -> Self::Writer {
        OneLine(self.0.make_writer())
    }

    fn make_writer_for(&'a self, event: &tracing::Metadata<'_>) -> Self::Writer {
        OneLine(self.0.make_writer_for(event))
    }
}

impl<W: io::Write> io::Write for OneLine<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event.strip_suffix(b"\n").unwrap_or(event));
        let line = text.replace('\n', "\\n").replace('\r', "\\r") + "\n";
        self.0.write_all(line.as_bytes()).map(|()| event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Initialises logging. A daemon chooses the format and keeps its recent lines. Lines for systemd's journal carry a
/// priority instead of a time and level.
pub(super) fn start(global: &GlobalOptions, daemon: Option<(LogFormat, &LogBuffer)>) {
    let environment = std::env::var("RUST_LOG").ok().filter(|text| !text.trim().is_empty());
    // Rate limiting is off when the user asks for more logging.
    let rate_limit = (environment.is_none() && global.verbose == 0 && daemon.is_some()).then(LogRateLimit::default);
    let mut ignored = None;
    let chosen = match environment.map(|text| (EnvFilter::try_new(&text), text)) {
        Some((Ok(filter), _)) => filter,
        Some((Err(error), text)) => {
            ignored = Some((text, error));
            EnvFilter::new(filter(global, daemon.is_some()))
        }
        None => EnvFilter::new(filter(global, daemon.is_some())),
    };
    let (format, recent) = daemon.map_or((LogFormat::Text, None), |(format, recent)| (format, Some(recent.clone())));
    // Disable reports of internal logging errors, because printing them to a closed stderr would panic.
    let plain = || fmt::layer().log_internal_errors(false).with_target(global.verbose > 0);
    let journal = console::is_journal();
    let mut layers = vec![match format {
        LogFormat::Text if journal => {
            plain().without_time().with_level(false).with_writer(OneLine(JournalWriter)).with_ansi(false).boxed()
        }
        LogFormat::Json if journal => plain().with_writer(JournalWriter).json().boxed(),
        LogFormat::Text => plain().with_writer(OneLine(io::stderr)).with_ansi(console::enable_colours()).boxed(),
        LogFormat::Json => plain().with_writer(io::stderr).json().boxed(),
    }];
    layers.extend(recent.map(|recent| plain().with_writer(OneLine(move || recent.clone())).with_ansi(false).boxed()));
    // Initialisation fails only if a subscriber is already installed, which then stays in use.
    let _kept = tracing_subscriber::registry().with(chosen).with(layers.with_filter(rate_limit)).try_init();
    if let Some((text, error)) = ignored {
        super::output::warn(&format!("RUST_LOG=\"{text}\" is invalid ({error}) and is ignored"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_filter_parses() {
        for (verbose, quiet) in [(0, 0), (1, 0), (2, 0), (9, 0), (0, 1), (0, 2), (0, 9)] {
            for daemon in [true, false] {
                let global = GlobalOptions { verbose, quiet, ..GlobalOptions::default() };
                assert!(EnvFilter::try_new(filter(&global, daemon)).is_ok());
            }
        }
    }
}
