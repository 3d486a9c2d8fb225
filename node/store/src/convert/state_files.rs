//! Converts the JSON state files of earlier formats as they are read. The next save writes the current form.
//!
//! Each conversion recognises an earlier form by its fields, and leaves the current form unchanged. Fields that no
//! longer exist need no conversion, because they are skipped.

use serde_json::{Value, json};
use zeroize::Zeroizing;

/// The least default of a backup's `warn_after` in release 0.3, in seconds.
const EARLIER_WARN_AFTER: u64 = 3 * 24 * 3600;
/// Stands in for a trash period that a machine has not reported, in seconds. No version of a departed
/// machine is pruned until the machine reports its real period.
const ENDLESS_TRASH: u32 = u32::MAX;

/// Returns the current form of the state file `name`, or `None` if `bytes` need no conversion or are damaged.
pub(crate) fn convert(name: &str, bytes: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    let step = match name {
        "settings.json" => backup_settings,
        "state.json" => backup_state,
        "monitor.json" => monitor,
        _ => return None,
    };
    let mut file = serde_json::from_slice(bytes).ok()?;
    step(&mut file)?;
    serde_json::to_vec(&file).ok().map(Zeroizing::new)
}

/// Earlier releases did not always record that the user had set `warn_after`. Any value but the default shows it.
fn backup_settings(file: &mut Value) -> Option<()> {
    let default = EARLIER_WARN_AFTER.max(file.get("every")?.as_u64()?.saturating_mul(2));
    let is_given = file.get("warn_after")?.as_u64()? != default;
    file.as_object_mut()?.entry("is_warn_after_given").or_insert(is_given.into());
    Some(())
}

/// Release 0.3 listed the possibly damaged files under `damage`.
fn backup_state(file: &mut Value) -> Option<()> {
    let mut files = file.pointer_mut("/damage/files")?.take();
    let suspects = file.as_object_mut()?.entry("suspects").or_insert(json!([]));
    suspects.as_array_mut()?.append(files.as_array_mut()?);
    Some(())
}

/// Completes the status reports that machines with release 0.4 or earlier have sent.
fn monitor(file: &mut Value) -> Option<()> {
    for known in file.get_mut("others")?.as_object_mut()?.values_mut() {
        let report = known.get_mut("card")?.as_object_mut()?;
        // Only incomplete folders have a date.
        let dated = report.get("dates").and_then(|dates| dates.get("folders")?.as_object());
        let unsaved = Value::from_iter(dated.into_iter().flatten().map(|(name, _)| name.clone()));
        report.entry("unsaved").or_insert(unsaved);
        report.entry("trash_seconds").or_insert(ENDLESS_TRASH.into());
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_forms_are_converted_and_current_ones_stay() {
        let day = 86_400;
        let report = |card: Value| json!({ "others": { "nas": { "card": card } } });
        let dates = json!({ "folders": { "mail": 5 } });
        for (name, earlier, current) in [
            (
                "settings.json",
                json!({ "every": day, "warn_after": 3 * day }),
                json!({ "every": day, "warn_after": 3 * day, "is_warn_after_given": false }),
            ),
            (
                "settings.json",
                json!({ "every": 7 * day, "warn_after": 14 * day }),
                json!({ "every": 7 * day, "warn_after": 14 * day, "is_warn_after_given": false }),
            ),
            (
                "settings.json",
                json!({ "every": day, "warn_after": 9 * day }),
                json!({ "every": day, "warn_after": 9 * day, "is_warn_after_given": true }),
            ),
            (
                "state.json",
                json!({ "damage": { "files": ["b"] }, "suspects": ["a"] }),
                json!({ "damage": { "files": null }, "suspects": ["a", "b"] }),
            ),
            (
                "state.json",
                json!({ "damage": { "files": ["b"] } }),
                json!({ "damage": { "files": null }, "suspects": ["b"] }),
            ),
            ("monitor.json", report(json!({})), report(json!({ "unsaved": [], "trash_seconds": u32::MAX }))),
            (
                "monitor.json",
                report(json!({ "dates": dates, "trash_seconds": 9 })),
                report(json!({ "dates": dates, "trash_seconds": 9, "unsaved": ["mail"] })),
            ),
        ] {
            let converted = |file: &Value| {
                let bytes = convert(name, file.to_string().as_bytes());
                bytes.map_or_else(|| file.clone(), |bytes| serde_json::from_slice(&bytes).expect("it is JSON"))
            };
            assert_eq!(converted(&earlier), current);
            assert_eq!(converted(&current), current);
        }
    }

    #[test]
    fn a_damaged_file_is_left_to_its_reader() {
        for name in ["settings.json", "state.json", "monitor.json"] {
            for damaged in ["", "{", "[]", "7", r#"{"others":{"nas":3},"damage":{"files":3},"every":"x"}"#] {
                assert_eq!(convert(name, damaged.as_bytes()), None, "{name}: {damaged}");
            }
        }
    }
}
