//! The HTML that a friend sees: a folder with its photos, a file with its preview, or that a link has ended.

use axum::{
    http::{StatusCode, header},
    response::{IntoResponse as _, Response},
};
use jiff::Timestamp;
use p2p_node_api::http::{content::safe_content_type, files::HttpResult};
use p2p_node_fs::ViewedEntry;
use p2p_node_local::{node::LocalNode, settings::units::human_size};
use p2p_node_util::plain_text;
use p2p_protocol::catalogue::ContentKind;

use crate::{
    browse::{FolderPage, FolderRow, OpenFolders, PageRequest, RowOrder},
    html::{document, encode_segment, escape_html, notice},
    thumbnails::read_start,
};

/// Without scripts a browser loads all pictures of a page at once.
const PAGE_ROWS: usize = 120;
/// A longer text is only offered for download.
const MAX_TEXT_BYTES: u64 = 256 * 1024;
const FILE_SHAPE: &str = "M4 1.5h5.5l3 3v10H4z M9.5 1.5v3h3";
const FOLDER_SHAPE: &str = "M1.5 3h5l1.5 2h6.5v8.5h-13z";

/// A place within a link.
pub(super) struct SharePage<'a> {
    pub(super) node: &'a LocalNode,
    pub(super) folders: &'a OpenFolders,
    pub(super) secret: String,
    /// Unix seconds.
    pub(super) until: u64,
    /// What was shared.
    pub(super) top: ViewedEntry,
    /// The path below that.
    pub(super) inside: Vec<String>,
}

impl SharePage<'_> {
    pub(super) async fn folder(&self, folder: &ViewedEntry, from: usize) -> HttpResult {
        let page = self.rows(folder, PageRequest { offset: from, limit: PAGE_ROWS, ..PageRequest::default() }).await?;
        let here = self.address(&self.inside);
        let (pictures, others): (Vec<_>, Vec<_>) = page.rows.iter().partition(|row| row.is_picture());
        let rows: String = others.into_iter().map(|row| list_row(&here, row)).collect();
        let tiles: String = pictures.into_iter().map(|row| tile(&here, row)).collect();
        let previous = (from > 0).then(|| format!("{here}?from={}", from.saturating_sub(PAGE_ROWS)));
        let next = (from.saturating_add(PAGE_ROWS) < page.total).then(|| format!("{here}?from={}", from + PAGE_ROWS));
        let content = format!("<ul class=rows>{rows}</ul><ul class=grid>{tiles}</ul>{}", pager(previous, next));
        let count = format!("{} item{}", page.total, if page.total == 1 { "" } else { "s" });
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
            (tag @ ("video" | "audio"), _) => format!("<{tag} controls preload=metadata src=\"{here}?raw=1\"></{tag}>"),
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
        let bytes = read_start(self.node.fs(), &found.entry, MAX_TEXT_BYTES).await?;
        Ok(plain_text::decode(&bytes).filter(|text| !text.contains('\0')))
    }

    /// Returns rows by name, or those of a folder of mostly photos in the order in which they were taken.
    async fn rows(&self, folder: &ViewedEntry, request: PageRequest) -> HttpResult<FolderPage> {
        let by_name = self.folders.page(self.node, folder, &request).await?;
        if by_name.pictures * 2 <= by_name.total {
            return Ok(by_name);
        }
        Ok(self.folders.page(self.node, folder, &PageRequest { sort: RowOrder::Taken, ..request }).await?)
    }

    /// Returns the links to the files before and after this one in a shared folder.
    async fn neighbours(&self) -> HttpResult<String> {
        let Some((name, above)) = self.inside.split_last() else { return Ok(String::new()) };
        let folder = self.top.below(above).await?;
        let own =
            self.rows(&folder, PageRequest { limit: 0, find: Some(name.clone()), ..PageRequest::default() }).await?;
        let index = own.index.unwrap_or_default();
        let offset = index.saturating_sub(PAGE_ROWS / 2);
        let rows = self.rows(&folder, PageRequest { offset, limit: PAGE_ROWS, ..PageRequest::default() }).await?.rows;
        let address = |row: &FolderRow| {
            (row.kind == ContentKind::File).then(|| format!("{}/{}", self.address(above), encode_segment(&row.name)))
        };
        let previous = rows.iter().take(index - offset).rev().find_map(address);
        Ok(pager(previous, rows.iter().skip(index - offset + 1).find_map(address)))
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
        let until = Timestamp::from_second(self.until.cast_signed()).unwrap_or(Timestamp::MAX).to_string();
        let until = until.replace('T', " ");
        let body = format!(
            "<header><div><div class=muted>{parents}</div><h1>{}</h1>\
             <div class=muted>{size} · shared until {until:.16} UTC</div></div>\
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

fn tile(folder: &str, row: &FolderRow) -> String {
    let address = format!("{folder}/{}", encode_segment(&row.name));
    format!("<li><a href=\"{address}\"><img src=\"{address}?thumbnail=small\" alt=\"{}\"></a>", escape_html(&row.name))
}

fn pager(previous: Option<String>, next: Option<String>) -> String {
    let previous = previous.map(|address| format!("<a class=button rel=prev href=\"{address}\">‹ Previous</a>"));
    let next = next.map(|address| format!("<a class=button rel=next href=\"{address}\">Next ›</a>"));
    format!("<nav>{}{}</nav>", previous.unwrap_or_default(), next.unwrap_or_default())
}

/// Stands in for a thumbnail that cannot be made.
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
            "The machines that have this are away. Try again later.",
        )
    } else {
        let advice =
            "It has expired or was stopped, the file was moved, or the address is incomplete. Ask for a new link.";
        (StatusCode::NOT_FOUND, "This link does not work", advice)
    };
    notice(status, title, &format!("<p>{advice}</p>"))
}

pub(super) fn too_large(limits: &str) -> Response {
    let advice = format!("<p>{}. Go back, and download the folders inside one by one.</p>", escape_html(limits));
    notice(StatusCode::PAYLOAD_TOO_LARGE, "This folder is too large for one download", &advice)
}
