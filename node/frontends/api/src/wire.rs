//! The wire format shared by all commands: headers, events and paths.

use std::path::PathBuf;

use p2p_node_daemon::{error::Error, report::ProgressReport};
use p2p_protocol::wire::version::PROTOCOL;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::commands::{
    ApiCommand as _,
    machine::{CommandLineRequest, StopRequest},
    status::StatusRequest,
};

/// This program's version, which both sides send in [`VERSION_HEADER`].
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Header that carries the sender's version.
pub const VERSION_HEADER: &str = "p2p-node-version";
/// Header that carries the request as ASCII JSON when the body is
/// [content](crate::commands::ApiCommand::SENDS_CONTENT).
pub const OPTIONS_HEADER: &str = "p2p-node-options";
/// The commands that work whatever the daemon's protocol number is. Their JSON must stay readable for all releases.
/// `service install` asks for the command line, to restart the daemon with the same options.
const ANY_PROTOCOL: [&str; 3] = [StopRequest::PATH, StatusRequest::PATH, CommandLineRequest::PATH];

/// Returns the path of a command on the local socket. It contains the protocol number, so that a daemon with another
/// number executes nothing. Only the commands that an upgrade needs keep the first number for ever.
pub(super) fn socket_path(command: &str) -> String {
    let number = if ANY_PROTOCOL.contains(&command) { 1 } else { PROTOCOL };
    format!("/v{number}/{command}")
}

/// Returns the path that upgrades a connection to `protocol`, whose name has its own number. A mount outlives an
/// upgrade of its daemon, and would lose its buffered writes if it could not reconnect.
pub(super) fn upgrade_path(protocol: &str) -> String {
    format!("/v1/{protocol}")
}

/// One line of a response. The last line is [`ApiEvent::End`] or [`ApiEvent::Error`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ApiEvent<T> {
    /// A progress update.
    Progress(ProgressReport),
    /// A result; a command may produce many.
    Result(T),
    /// The command failed.
    Error(Error),
    /// The command succeeded.
    End {},
}

/// Appends one response line, including its newline.
pub(super) fn encode<T: Serialize>(event: &ApiEvent<T>, into: &mut Vec<u8>) -> serde_json::Result<()> {
    serde_json::to_writer(&mut *into, event)?;
    into.push(b'\n');
    Ok(())
}

/// A path in JSON: a string if it is UTF-8, otherwise an array of bytes.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct WirePath(pub PathBuf);

impl Serialize for WirePath {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0.to_str() {
            Some(text) => serializer.serialize_str(text),
            None => serializer.collect_seq(self.0.as_os_str().as_encoded_bytes()),
        }
    }
}

impl<'de> Deserialize<'de> for WirePath {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged, expecting = "a path")]
        enum PathRepr {
            Text(String),
            Bytes(Vec<u8>),
        }
        Ok(Self(match PathRepr::deserialize(deserializer)? {
            PathRepr::Text(text) => PathBuf::from(text),
            PathRepr::Bytes(bytes) => PathBuf::from(p2p_node_platform::os_str(&bytes).into_owned()),
        }))
    }
}
