//! Renders the HTML pages of a share link: a folder with its photos, a file with its preview, or a notice that the link
//! no longer works.

use axum::{
    http::{StatusCode, header},
    response::{IntoResponse as _, Response},
};
use jiff::{Timestamp, tz::TimeZone};
use p2p_node_api::http::{
    content::{encode_segment, safe_content_type},
    file_parts::read_into,
    files::HttpResult,
};
use p2p_node_daemon::{node::LocalNode, settings::units::human_size};
use p2p_node_util::{plain_text, wording::counted};
use p2p_node_vfs::ViewedEntry;
use p2p_protocol::catalogue::ContentKind;

use crate::{
    browse::{FolderPage, FolderRow, OpenFolders, PageRequest, RowOrder, calendar::month_of},
    html::{document, escape_html, notice},
};

/// Number of entries on one page. It is limited because some browsers load all pictures of a page at once.
const PAGE_ROWS: usize = 120;
/// Maximum size of a text preview. A larger text file is only offered for download.
const MAX_TEXT_BYTES: u64 = 256 * 1024;
const FILE_SHAPE: &str = "M4 1.5h5.5l3 3v10H4z M9.5 1.5v3h3";
const FOLDER_SHAPE: &str = "M1.5 3h5l1.5 2h6.5v8.5h-13z";

/// The context for rendering one page within a share link.
pub(super) struct SharePage<'a> {
    pub(super) node: &'a LocalNode,
    pub(super) folders: &'a OpenFolders,
    pub(super) secret: String,
    /// When the link expires, in Unix seconds.
    pub(super) until: u64,
    /// The shared file or folder.
    pub(super) top: ViewedEntry,
    /// The requested path below `top`.
    pub(super) inside: Vec<String>,
}

impl SharePage<'_> {
    pub(super) async fn folder(&self, folder: &ViewedEntry, from: usize) -> HttpResult {
        let page = self.rows(folder, PageRequest { offset: from, limit: PAGE_ROWS, ..PageRequest::default() }).await?;
        let here = self.address(&self.inside);
        // In a folder without pictures, videos are listed by name instead of as tiles, since they are probably films.
        let (photos, others): (Vec<_>, Vec<_>) =
            page.rows.iter().partition(|row| page.pictures > 0 && row.has_thumbnail());
        let rows: String = others.into_iter().map(|row| list_row(&here, row)).collect();
        let tiles = if page.months.is_empty() { grid(&here, &photos) } else { grids_by_month(&here, &photos) };
        let previous = (from > 0).then(|| format!("{here}?from={}", from.saturating_sub(PAGE_ROWS)));
        let next = (from.saturating_add(PAGE_ROWS) < page.total).then(|| format!("{here}?from={}", from + PAGE_ROWS));
        let content = format!("<ul class=rows>{rows}</ul>{tiles}{}", pager(previous, next));
        let count = counted(page.total as u64, "item");
        Ok(self.frame(&folder.entry.name, &count, "Download all", &content))
    }

    pub(super) async fn file(&self, found: &ViewedEntry) -> HttpResult {
        let file = &found.entry;
        let here = self.address(&self.inside);
        let name = escape_html(&file.name);
        let preview = match safe_content_type(&file.name).split_once('/').unwrap_or_default() {
            _ if p2p_node_pictures::is_picture(&file.name) => {
                format!("<img src=\"{here}?thumbnail=large\" alt=\"{name}\">")
            }
            ("video", _) => format!(
                "<video controls preload=metadata src=\"{here}?raw=1\" poster=\"{here}?thumbnail=large\"></video>"
            ),
            ("audio", _) => format!("<audio controls preload=metadata src=\"{here}?raw=1\"></audio>"),
            (_, "pdf") => format!("<p><a class=button href=\"{here}?raw=1\">Open the PDF</a></p>"),
            _ => match self.text(found).await? {
                Some(text) => format!("<pre>\n{}</pre>", escape_html(&text)),
                None => "<p class=muted>There is no preview for this file.</p>".to_owned(),
            },
        };
        let content = format!("{}<div class=preview>{preview}</div>", self.neighbours().await?);
        Ok(self.frame(&file.name, &human_size(file.content.size), "Download", &content))
    }

    async fn text(&self, found: &ViewedEntry) -> HttpResult<Option<String>> {
        if found.entry.content.size > MAX_TEXT_BYTES {
            return Ok(None);
        }
        let mut bytes = Vec::new();
        read_into(&mut bytes, self.node.fs(), &found.entry, 0..found.entry.content.size).await?;
        Ok(plain_text::decode(&bytes).filter(|text| !text.contains('\0')))
    }

    /// Returns a page of rows, sorted by name or, if the folder has mostly photos and videos, newest first.
    async fn rows(&self, folder: &ViewedEntry, request: PageRequest) -> HttpResult<FolderPage> {
        let by_name = self.folders.page(self.node, folder, &request).await?;
        if by_name.pictures == 0 || (by_name.pictures + by_name.videos) * 2 <= by_name.total {
            return Ok(by_name);
        }
        let request = PageRequest { sort: RowOrder::Taken, descending: true, live: true, ..request };
        Ok(self.folders.page(self.node, folder, &request).await?)
    }

    /// Returns the links to the files before and after this one in a shared folder, and to a Live Photo's video.
    async fn neighbours(&self) -> HttpResult<String> {
        let Some((name, above)) = self.inside.split_last() else { return Ok(String::new()) };
        let folder = self.top.below(above).await?;
        let own =
            self.rows(&folder, PageRequest { limit: 0, find: Some(name.clone()), ..PageRequest::default() }).await?;
        // A Live Photo's video has no row of its own, so it has no neighbours.
        let Some(index) = own.index else { return Ok(String::new()) };
        let offset = index.saturating_sub(PAGE_ROWS / 2);
        let rows = self.rows(&folder, PageRequest { offset, limit: PAGE_ROWS, ..PageRequest::default() }).await?.rows;
        let beside = |name: &str| format!("{}/{}", self.address(above), encode_segment(name));
        let address = |row: &FolderRow| (row.kind == ContentKind::File).then(|| beside(&row.name));
        let previous = rows.iter().take(index - offset).rev().find_map(address);
        let mut links = pager(previous, rows.iter().skip(index - offset + 1).find_map(address));
        if let Some(FolderRow { motion: Some(video), .. }) = rows.get(index - offset) {
            links += &format!("<p><a href=\"{}\">Play this Live Photo</a></p>", beside(video));
        }
        Ok(links)
    }

    fn address(&self, inside: &[String]) -> String {
        let parts = [&self.secret].into_iter().chain(inside);
        parts.fold("/s".to_owned(), |above, name| format!("{above}/{}", encode_segment(name)))
    }

    fn frame(&self, title: &str, size: &str, download: &str, content: &str) -> Response {
        let parents = [&self.top.entry.name].into_iter().chain(&self.inside).take(self.inside.len()).enumerate();
        let parents: String = parents
            .map(|(depth, name)| {
                format!("<a href=\"{}\">{}</a> / ", self.address(&self.inside[..depth]), escape_html(name))
            })
            .collect();
        let until = Timestamp::from_second(self.until.cast_signed()).unwrap_or(Timestamp::MAX);
        let left = time_left(until);
        let until = until.strftime("%-d %B %Y, %H:%M");
        let body = format!(
            "<header><div><div class=muted>{parents}</div><h1>{}</h1>\
             <div class=muted>{size} · shared for {left}, until {until} UTC</div></div>\
             <a class=\"button primary\" href=\"{}?download=1\">{download}</a></header><main>{content}</main>",
            escape_html(title),
            self.address(&self.inside)
        );
        document(title, &body)
    }
}

fn list_row(folder: &str, row: &FolderRow) -> String {
    let shape = if row.kind == ContentKind::Directory { FOLDER_SHAPE } else { FILE_SHAPE };
    let label = format!(
        "<svg viewBox=\"0 0 16 16\" aria-hidden=true><path d=\"{shape}\"/></svg><span>{}</span>",
        escape_html(&row.name)
    );
    if row.kind == ContentKind::Symlink {
        return format!("<li><div>{label}<small>symbolic link</small></div>");
    }
    format!("<li><a href=\"{folder}/{}\">{label}<small>{}</small></a>", encode_segment(&row.name), human_size(row.size))
}

fn grids_by_month(folder: &str, photos: &[&FolderRow]) -> String {
    let zone = TimeZone::system();
    let month = |row: &FolderRow| month_of(row.time(&zone));
    let mut html = String::new();
    for run in photos.chunk_by(|a, b| month(a) == month(b)) {
        if let Some(month) = month(run[0]) {
            html += &format!("<h2>{}</h2>", month.strftime("%B %Y"));
        }
        html += &grid(folder, run);
    }
    html
}

fn grid(folder: &str, photos: &[&FolderRow]) -> String {
    let tiles: String = photos.iter().map(|row| tile(folder, row)).collect();
    format!("<ul class=grid>{tiles}</ul>")
}

fn tile(folder: &str, row: &FolderRow) -> String {
    let address = format!("{folder}/{}", encode_segment(&row.name));
    let name = escape_html(&row.name);
    let badge = match row.motion {
        Some(_) => "<small>Live</small>",
        None if row.is_video() => "<small>Video</small>",
        None => "",
    };
    format!("<li><a href=\"{address}\"><img loading=lazy src=\"{address}?thumbnail=small\" alt=\"{name}\">{badge}</a>")
}

/// Describes how much longer a link works. Unlike a clock time, this is correct in any time zone.
fn time_left(until: Timestamp) -> String {
    let minutes = (until.as_second() - Timestamp::now().as_second() + 30) / 60;
    let hours = (minutes + 30) / 60;
    match minutes {
        ..2 => "another minute".to_owned(),
        2..120 => format!("{minutes} more minutes"),
        _ if hours < 48 => format!("{hours} more hours"),
        _ => format!("{} more days", hours / 24),
    }
}

fn pager(previous: Option<String>, next: Option<String>) -> String {
    let previous = previous.map(|address| format!("<a class=button rel=prev href=\"{address}\">‹ Previous</a>"));
    let next = next.map(|address| format!("<a class=button rel=next href=\"{address}\">Next ›</a>"));
    format!("<nav>{}{}</nav>", previous.unwrap_or_default(), next.unwrap_or_default())
}

/// Returns a placeholder icon for a file whose thumbnail cannot be generated.
pub(super) fn file_icon(name: &str) -> Response {
    let icon = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"-16 -16 48 48\">\
         <path fill=\"none\" stroke=\"gray\" d=\"{FILE_SHAPE}\"/><g fill=\"gray\" font-size=\"3.6\" \
         font-family=\"sans-serif\" text-anchor=\"middle\"><text x=\"8\" y=\"21\">{}</text>\
         <text x=\"8\" y=\"26\">No preview</text></g></svg>",
        escape_html(&format!("{name:.22}").replace(char::is_control, " "))
    );
    ([(header::CONTENT_TYPE, "image/svg+xml")], icon).into_response()
}

pub(super) fn failure(status: StatusCode) -> Response {
    let (status, title, advice) = if status.is_server_error() {
        (
            StatusCode::SERVICE_UNAVAILABLE,
            "Not available right now",
            "The machines that store this item are offline. Try again later.",
        )
    } else {
        let advice =
            "It has expired or was revoked, the file was moved, or the address is incomplete. Ask for a new link.";
        (StatusCode::NOT_FOUND, "This link does not work", advice)
    };
    notice(status, title, &format!("<p>{advice}</p>"))
}

pub(super) fn too_large(limits: &str) -> Response {
    let advice = format!("<p>{}. Go back, and download the folders inside one by one.</p>", escape_html(limits));
    notice(StatusCode::PAYLOAD_TOO_LARGE, "This folder is too large for one download", &advice)
}
