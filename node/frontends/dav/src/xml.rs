//! Parses the XML bodies of WebDAV requests, and writes the XML of responses.

use axum::{
    body::Body,
    http::{StatusCode, header},
    response::{IntoResponse as _, Response},
};
use p2p_node_util::plain_text;
use roxmltree::{Document, Node, ParsingOptions};

use super::{DavCall, HttpResult, failure};

pub(super) const DAV: &str = "DAV:";
pub(super) const OWNCLOUD: &str = "http://owncloud.org/ns";
pub(super) const NEXTCLOUD: &str = "http://nextcloud.org/ns";
pub(super) const DECLARATION: &str = r#"<?xml version="1.0" encoding="utf-8"?>"#;
/// Limits on the size and the node count of a request's XML. `MAX_NODES` also bounds the recursion depth.
const MAX_BYTES: usize = 64 << 10;
const MAX_NODES: u32 = 1024;
/// Maximum total size of a request's element and attribute names when each is written with its full namespace, as in
/// responses and stored properties. Otherwise one long namespace could be repeated a thousand times for each entry of a
/// listing.
const MAX_SPELLED_BYTES: usize = 64 << 10;

impl DavCall {
    /// Reads the body as text, which is empty if there is none.
    pub(super) async fn xml_text(&self) -> HttpResult<String> {
        let text = plain_text::decode(&self.body.bytes(MAX_BYTES).await?);
        text.map(|text| text.trim().to_owned())
            .ok_or_else(|| failure(StatusCode::BAD_REQUEST, "the request is not UTF-8 or UTF-16"))
    }
}

/// Parses a document whose root must be the WebDAV element `root`. Document types, and so entities, are refused.
pub fn parse<'a>(text: &'a str, root: &str) -> HttpResult<Document<'a>> {
    let invalid = |why: String| failure(StatusCode::BAD_REQUEST, format!("the request is not a valid {root}: {why}"));
    let options = ParsingOptions { nodes_limit: MAX_NODES, ..ParsingOptions::default() };
    let document = Document::parse_with_options(text, options).map_err(|why| invalid(why.to_string()))?;
    // Reject a prefix that is bound to an empty namespace. The parser allows this, but XML 1.0 does not (Namespaces in
    // XML, section 3).
    let unbinds = |node: Node<'_, '_>| node.namespaces().any(|of| of.name().is_some() && of.uri().is_empty());
    if !document.root_element().has_tag_name((DAV, root)) || document.descendants().any(unbinds) {
        return Err(invalid("its root or a namespace is wrong".to_owned()));
    }
    let mut spelled = 0;
    for node in document.descendants().filter(Node::is_element) {
        let attributes = node.attributes().map(|of| (of.namespace(), of.name()));
        for (namespace, name) in attributes.chain([(node.tag_name().namespace(), node.tag_name().name())]) {
            spelled += element(namespace.unwrap_or_default(), name, "").len();
            if spelled > MAX_SPELLED_BYTES {
                let why = "the request's names and their namespaces exceed 64 KiB";
                return Err(failure(StatusCode::PAYLOAD_TOO_LARGE, why));
            }
        }
    }
    Ok(document)
}

/// Returns the first child that is the WebDAV element `name`.
pub(super) fn child<'a, 'b>(parent: Node<'a, 'b>, name: &str) -> Option<Node<'a, 'b>> {
    parent.children().find(|child| child.has_tag_name((DAV, name)))
}

/// Escapes text for an element or attribute. Characters that XML cannot carry are replaced.
pub(super) fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            '\t' | '\n' | '\r' => escaped.push_str(&format!("&#{};", u32::from(c))),
            '\0'..' ' | '\u{fffe}' | '\u{ffff}' => escaped.push(char::REPLACEMENT_CHARACTER),
            c => escaped.push(c),
        }
    }
    escaped
}

/// Writes an element around `inner`, which is XML. The response's root must bind the prefix `D`.
pub(super) fn element(namespace: &str, name: &str, inner: &str) -> String {
    match namespace {
        DAV => format!("<D:{name}>{inner}</D:{name}>"),
        _ => format!("<{name} xmlns=\"{}\">{inner}</{name}>", escape(namespace)),
    }
}

/// The namespace prefixes to use in a response.
#[derive(Clone, Copy)]
pub(super) enum XmlPrefixes {
    Plain,
    /// `d:`, `oc:` and `nc:`. The iOS app's library matches these literal prefixes instead of resolving namespaces.
    Nextcloud,
}

impl XmlPrefixes {
    /// Like [`element`], but may use the prefixes that the enclosing [`multistatus`](Self::multistatus) element binds.
    pub(super) fn element(self, namespace: &str, name: &str, inner: &str) -> String {
        match (self, namespace) {
            (Self::Nextcloud, OWNCLOUD) => format!("<oc:{name}>{inner}</oc:{name}>"),
            (Self::Nextcloud, NEXTCLOUD) => format!("<nc:{name}>{inner}</nc:{name}>"),
            _ => element(namespace, name, inner),
        }
    }

    /// Rewrites the `D:` prefix of WebDAV's own elements to the prefix in use. Plain string replacement is safe,
    /// because escaped text contains no `<`.
    pub(super) fn apply(self, xml: String) -> String {
        match self {
            Self::Plain => xml,
            Self::Nextcloud => xml.replace("<D:", "<d:").replace("</D:", "</d:"),
        }
    }

    pub(super) fn multistatus(self, responses: &str) -> String {
        let bindings = match self {
            Self::Plain => format!(r#"xmlns:D="{DAV}""#),
            Self::Nextcloud => format!(r#"xmlns:d="{DAV}" xmlns:oc="{OWNCLOUD}" xmlns:nc="{NEXTCLOUD}""#),
        };
        self.apply(format!("{DECLARATION}<D:multistatus {bindings}>{responses}</D:multistatus>"))
    }
}

/// Serialises the content of an element with explicit namespaces, so that it can be embedded in any other document.
pub fn inner_xml(parent: Node<'_, '_>) -> String {
    let write = |node: Node<'_, '_>| {
        if !node.is_element() {
            return escape(node.text().filter(|_| node.is_text()).unwrap_or_default());
        }
        let attributes = node.attributes().enumerate().map(|(number, of)| match of.namespace() {
            None => format!(" {}=\"{}\"", of.name(), escape(of.value())),
            Some(roxmltree::NS_XML_URI) => format!(" xml:{}=\"{}\"", of.name(), escape(of.value())),
            Some(uri) => {
                format!(" xmlns:a{number}=\"{}\" a{number}:{}=\"{}\"", escape(uri), of.name(), escape(of.value()))
            }
        });
        let (name, namespace) = (node.tag_name().name(), escape(node.tag_name().namespace().unwrap_or_default()));
        format!("<{name} xmlns=\"{namespace}\"{}>{}</{name}>", String::from_iter(attributes), inner_xml(node))
    };
    parent.children().map(write).collect()
}

pub(super) fn response(status: StatusCode, body: impl Into<Body>) -> Response {
    (status, [(header::CONTENT_TYPE, "application/xml; charset=utf-8")], body.into()).into_response()
}
