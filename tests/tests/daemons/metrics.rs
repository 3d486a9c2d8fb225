//! Tests the Prometheus metrics and checks that all of them are documented.

use std::{collections::BTreeSet, fs, path::Path};

use p2p_tests::{
    http::request,
    process::{Cluster, ScratchDir, text},
};

use super::NODE;

/// Parses the metric names of the `# TYPE` lines, and the samples with their names and labels.
fn parse_metrics(metrics: &str) -> (BTreeSet<String>, Vec<(String, f64)>) {
    let types = metrics.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next().map(str::to_owned));
    let samples = metrics.lines().filter(|line| !line.starts_with('#')).map(|line| {
        let (name, value) = line.rsplit_once(' ').unwrap_or_else(|| panic!("no sample: {line}"));
        (name.to_owned(), value.parse().unwrap_or_else(|_| panic!("no number: {line}")))
    });
    (types.collect(), samples.collect())
}

#[test]
fn metrics_match_status_and_are_all_documented() {
    let cluster = Cluster::start_with(NODE, 2, |index, options| {
        if index == 1 { options.arguments(["--json", "--metrics", "127.0.0.1:0"]) } else { options }
    });
    let work = ScratchDir::new("metrics");
    cluster[0].add_random(&work.join("file"), 3, 2_500_000);
    let ready: serde_json::Value = serde_json::from_str(cluster[1].ready_line()).expect("JSON");
    let address = text(&ready["metrics"]).trim_start_matches("http://").parse().expect("an address");
    let response = request(address, "GET", "/metrics", &[], b"");
    assert_eq!(response.status, 200);
    assert!(response.header("content-type").starts_with("application/openmetrics-text"));
    let body = response.text();
    assert!(body.ends_with("# EOF\n"), "{body}");
    let (types, samples) = parse_metrics(&body);
    let value = |name: &str| {
        let found: Vec<f64> = samples.iter().filter(|(other, _)| other == name).map(|(_, value)| *value).collect();
        assert_eq!(found.len(), 1, "{name} in {body}");
        found[0]
    };
    let status = cluster[1].status();
    assert_eq!(Some(value("p2p_node_chunks")), status["chunks"].as_f64());
    assert_eq!(Some(value("p2p_node_chunks_bytes")), status["bytes"].as_f64());
    assert_eq!(value("p2p_node_peers{path=\"direct\"}"), 1.0);
    assert!(value("p2p_node_transfer_bytes_total{direction=\"received\",path=\"direct\"}") > 2_500_000.0);
    assert!(value("process_resident_memory_bytes") > 1e6 && value("process_cpu_seconds_total") > 0.0);

    let text_of = |path: &str| fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).expect("read");
    let docs = text_of("../docs/reference/metrics.md");
    let documented: BTreeSet<String> =
        docs.lines().filter_map(|line| line.strip_prefix("| `")?.split(['`', '{']).next().map(str::to_owned)).collect();
    assert_eq!(types, documented);

    // Every series that the dashboard and alert rules use must be exported.
    let mut used = BTreeSet::new();
    for path in ["../packaging/prometheus/alerts.yml", "../packaging/prometheus/dashboard.json"] {
        let text = text_of(path);
        let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
        let named = words.filter(|word| word.starts_with("p2p_node_") || word.starts_with("process_"));
        used.extend(named.map(str::to_owned));
    }
    let suffixes = ["", "_total", "_bucket", "_sum", "_count"];
    let series: BTreeSet<String> =
        samples.iter().map(|(sample, _)| sample.split('{').next().unwrap_or_default().to_owned()).collect();
    let known = types.iter().flat_map(|name| suffixes.map(|suffix| format!("{name}{suffix}")));
    let known: BTreeSet<String> = known.filter(|name| series.contains(name)).collect();
    assert!(used.len() > 20, "{used:?}");
    assert_eq!(used.difference(&known).collect::<Vec<_>>(), Vec::<&String>::new());
}
