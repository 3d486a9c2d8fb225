//! Looks up users and groups in `/etc/passwd` and `/etc/group`.

use std::fs;

/// Returns the fields of the first line of `file` that satisfies `predicate`.
fn find_line(file: &str, predicate: impl Fn(&[&str]) -> bool) -> Option<Vec<String>> {
    let text = fs::read_to_string(file).ok()?;
    let mut lines = text.lines().map(|line| line.split(':').collect::<Vec<_>>());
    lines.find(|fields| predicate(fields)).map(|fields| fields.into_iter().map(str::to_owned).collect())
}

fn find_by_name(file: &str, name: &str) -> Option<Vec<String>> {
    find_line(file, |fields| fields.first() == Some(&name))
}

/// Finds a line by uid or gid, which is the third field in both files.
fn find_by_id(file: &str, number: u32) -> Option<Vec<String>> {
    let number = number.to_string();
    find_line(file, |fields| fields.get(2) == Some(&number.as_str()))
}

fn name_of(file: &str, number: u32) -> String {
    let found = find_by_id(file, number).and_then(|fields| fields.into_iter().next());
    found.unwrap_or_else(|| number.to_string())
}

/// Returns a user's name, or the uid if the user is unknown.
pub fn user_name(uid: u32) -> String {
    name_of("/etc/passwd", uid)
}

/// Returns a group's name, or the gid if the group is unknown.
pub fn group_name(gid: u32) -> String {
    name_of("/etc/group", gid)
}

/// Returns a user's uid and primary gid.
pub fn user_ids(name: &str) -> Option<(u32, u32)> {
    let fields = find_by_name("/etc/passwd", name)?;
    Some((fields.get(2)?.parse().ok()?, fields.get(3)?.parse().ok()?))
}

/// Resolves a group name or number to a gid.
pub fn group_id(name: &str) -> Option<u32> {
    name.parse().ok().or_else(|| find_by_name("/etc/group", name)?.get(2)?.parse().ok())
}

/// Returns whether `/etc/group` lists the user as a member of the group. A login session that started before the user
/// was added does not have the group yet.
pub fn is_group_member(uid: u32, gid: u32) -> bool {
    let user = user_name(uid);
    let members = find_by_id("/etc/group", gid).and_then(|fields| fields.into_iter().nth(3));
    members.is_some_and(|members| members.split(',').any(|member| member.trim() == user))
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn root_is_found_by_name_and_number() {
        assert_eq!((user_name(0).as_str(), user_ids("root")), ("root", Some((0, 0))));
        assert_eq!((group_id("0"), group_id(&group_name(0))), (Some(0), Some(0)));
        assert_eq!((user_name(4_000_000_000).as_str(), group_id("no such group")), ("4000000000", None));
        assert!(!is_group_member(4_000_000_000, 0));
    }
}
