//! Formats counts and shortened lists for messages.

/// Returns a count followed by its noun, such as "1 file" or "2 files".
pub fn counted(count: u64, thing: &str) -> String {
    format!("{count} {thing}{}", if count == 1 { "" } else { "s" })
}

/// Appends the number of omitted items to the `named` ones, as in "a, b and 3 more", unless there are none.
pub fn and_more(named: &str, omitted: usize) -> String {
    if omitted == 0 { named.to_owned() } else { format!("{named} and {omitted} more") }
}

/// Joins the first `max_named` of `items` with commas, and counts the others as [`and_more`] does.
pub fn first_few(items: impl IntoIterator<Item = impl ToString>, max_named: usize) -> String {
    let mut items = items.into_iter();
    let named: Vec<_> = items.by_ref().take(max_named).map(|item| item.to_string()).collect();
    and_more(&named.join(", "), items.count())
}
