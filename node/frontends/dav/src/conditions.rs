//! Evaluates conditional requests: the HTTP precondition headers (RFC 9110, 13) and WebDAV's `If` header (RFC 4918,
//! 10.4).

use axum::http::{Method, StatusCode};
use p2p_node_vfs::FsEntry;

use super::{DavCall, HttpResult, entity_tag, failure, parse_http_date};

/// Maximum number of lists in an `If` header. Each may cost a lookup.
const MAX_LISTS: usize = 64;

/// One list of an `If` header. It holds if all its conditions do.
#[derive(PartialEq, Eq, Debug)]
pub struct IfList<'a> {
    /// The URL of the resource that the list applies to. `None` means the request's own URL.
    pub tag: Option<&'a str>,
    /// For each condition, whether it must match (`false` after `Not`), and its lock token or quoted entity tag.
    pub conditions: Vec<(bool, &'a str)>,
}

/// Parses an `If` header, which holds if any of its lists does.
pub fn parse_if(mut text: &str) -> Option<Vec<IfList<'_>>> {
    let (mut lists, mut tag) = (Vec::new(), None);
    while !text.is_empty() && lists.len() < MAX_LISTS {
        if let Some((address, rest)) = text.strip_prefix('<').and_then(|rest| rest.split_once('>')) {
            (tag, text) = (Some(address), rest.trim_start());
        }
        text = text.strip_prefix('(')?.trim_start();
        let mut conditions = Vec::new();
        while !text.starts_with(')') {
            let negated = text.split_at_checked(3).filter(|(word, _)| word.eq_ignore_ascii_case("not"));
            text = negated.map_or(text, |(_, rest)| rest.trim_start());
            let token = text.strip_prefix('<').and_then(|rest| rest.split_once('>'));
            let (value, rest) = token.or_else(|| text.strip_prefix('[')?.split_once(']'))?;
            conditions.push((negated.is_none(), value.trim_start_matches("W/")));
            text = rest.trim_start();
        }
        text = text[1..].trim_start();
        lists.push(IfList { tag, conditions });
    }
    (text.is_empty() && !lists.is_empty()).then_some(lists)
}

impl DavCall {
    /// Evaluates the `If` header, and returns the lock tokens in it.
    pub(super) async fn check_if(&self) -> HttpResult<Vec<&str>> {
        let Some(text) = self.header("if") else { return Ok(Vec::new()) };
        let lists = parse_if(text).ok_or_else(|| failure(StatusCode::BAD_REQUEST, "the If header is malformed"))?;
        for IfList { tag, conditions } in &lists {
            let Ok(path) = tag.map_or_else(|| Ok(self.path.clone()), |tag| self.address.path_of(tag)) else { continue };
            self.check_scope(&path).await?;
            let needs_entry = !path.is_empty() && conditions.iter().any(|(_, value)| value.starts_with('"'));
            let current = if needs_entry { self.entry(&path).await?.as_ref().and_then(entity_tag) } else { None };
            let is_true = |value: &str| current.as_deref() == Some(value) || self.locks.is_held(&path, value);
            if conditions.iter().all(|(expected, value)| is_true(value) == *expected) {
                return Ok(lists.iter().flat_map(|list| &list.conditions).map(|(_, value)| *value).collect());
            }
        }
        Err(failure(StatusCode::PRECONDITION_FAILED, "the file has changed, or its lock is no longer valid"))
    }

    /// Returns whether the request has a precondition on the current state of the resource at its path.
    pub(super) fn is_conditional(&self) -> bool {
        let names_tag = self.header("if").is_some_and(|lists| lists.contains('['));
        names_tag || ["if-match", "if-none-match", "if-unmodified-since"].iter().any(|name| self.header(name).is_some())
    }

    /// Evaluates the HTTP precondition headers against `entry`, the resource at the request's path.
    pub(super) fn check_validators(&self, entry: Option<&FsEntry>) -> HttpResult<()> {
        let current = entry.and_then(entity_tag);
        let is_listed = |tags: &str| {
            let mut tags = tags.split(',').map(|tag| tag.trim().trim_start_matches("W/"));
            tags.any(|tag| tag == "*" && entry.is_some() || Some(tag) == current.as_deref())
        };
        let is_newer = |name| Some(entry?.modified > parse_http_date(self.header(name)?)?);
        let is_read = matches!(self.request.method, Method::GET | Method::HEAD);
        let has_changed =
            self.header("if-match").map(|tags| !is_listed(tags)).or_else(|| is_newer("if-unmodified-since"));
        // Clients can set any modification time, including an earlier one, so only an exactly equal time counts as "not
        // modified".
        let has_time =
            || Some(entry?.modified == parse_http_date(self.header("if-modified-since").filter(|_| is_read)?)?);
        match (has_changed, self.header("if-none-match").map(is_listed).or_else(has_time)) {
            (Some(true), _) => Err(failure(StatusCode::PRECONDITION_FAILED, "the file has changed")),
            (_, Some(true)) if is_read => Err(failure(StatusCode::NOT_MODIFIED, "")),
            (_, Some(true)) => Err(failure(StatusCode::PRECONDITION_FAILED, "the file exists")),
            _ => Ok(()),
        }
    }
}
