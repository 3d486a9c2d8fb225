//! Maps each command that a remedy can advise to its dashboard equivalent: a button label, the credentials that may run
//! it, and an API request.

use futures::future::BoxFuture;
use p2p_node_api::{
    commands::{
        ApiCommand,
        backup::{BackupPruneRequest, BackupRunRequest, BackupVerifyRequest},
        copies::CopiesRequest,
        drain::DrainRequest,
        erase::EraseRequest,
        gc::GcRequest,
        logins::LoginEndRequest,
        network::{ForgetMachinesRequest, NewIdentityRequest, RotateRequest},
        pin::UnpinRequest,
        release::ReleaseRequest,
        restore::RestoreRequest,
        rm::RmRequest,
        space::ForgetRequest,
        status::{DismissRequest, SetAsideRequest},
        sync::{SyncStartRequest, SyncStopRequest},
        verify::{RestoreTestRequest, VerifyRequest},
        web::CertificateRequest,
    },
    routes::ApiState,
    wire::WirePath,
};
use p2p_node_daemon::{error::Result, health::AdvisedCommand, node::LocalNode, report::timestamp_now};
use serde::Serialize;
use serde_json::Value;

use crate::{
    answer::collect_results,
    rights::{Credential, OWNERS, credentials_for},
};

pub(super) const LOCK_OUT_EFFECT: &str = "This cannot be undone. Each machine gets new passwords for the drive and restic, and \
    all browsers are logged out, including this one. Open p2p-node again to log in.";

/// A closure that runs a step's command, given the recovery code, and returns its results as JSON.
type StepRunner = Box<dyn FnOnce(ApiState<LocalNode>, String) -> BoxFuture<'static, Result<Vec<Value>>> + Send>;

/// One command of a remedy.
pub struct RemedyStep {
    pub(super) label: String,
    /// The credentials that may run this step.
    pub(super) credentials: &'static [Credential],
    pub(super) needs_recovery_code: bool,
    /// A warning about side effects that the user might not expect.
    pub(super) effect: Option<&'static str>,
    /// The message to show after the step has run.
    pub(super) outcome: Option<String>,
    runner: StepRunner,
}

impl RemedyStep {
    /// Returns the step for an advised command, or `None` if the dashboard cannot run it, for example because it has a
    /// placeholder that the user must fill in.
    pub fn of(command: &AdvisedCommand, node: &LocalNode) -> Option<Self> {
        let name = command.values.first().cloned().unwrap_or_default();
        let reference = name.clone();
        let all = command.values.clone();
        let folder = || Some(SyncStartRequest { path: WirePath(node.folders().path_of(&name)?), ..Default::default() });
        Some(match command.pattern {
            "status --dismiss" => Self::new("Dismiss", DismissRequest {}),
            "status --set-aside" => Self::new("Set records aside", SetAsideRequest {}),
            "verify" => Self::new("Check and repair", VerifyRequest {}),
            "verify --drill" => Self::new("Run restore test", RestoreTestRequest {}),
            "drain" => Self::new("Hand over copies", DrainRequest { cancel: false, yes: false }),
            "drain --cancel" => Self::new("Keep copies again", DrainRequest { cancel: true, yes: false }),
            "gc" => Self::new("Discard versions", GcRequest { give_up: all }),
            "network new-identity" => Self::new("Create new identity", NewIdentityRequest {}),
            "network forget {}" => {
                Self::with_code(format!("Forget {name}"), |recovery| ForgetMachinesRequest { recovery, machines: all })
            }
            "network rotate --without={}" => {
                let request = |recovery| RotateRequest { recovery, without: all };
                Self {
                    effect: Some(LOCK_OUT_EFFECT),
                    outcome: Some(format!("{name} is locked out")),
                    ..Self::with_code(format!("Lock out {name}"), request)
                }
            }
            "restore {}" => Self::new(format!("Restore {name}"), RestoreRequest { reference }),
            "unpin {}" => Self::new(format!("Unpin {name}"), UnpinRequest { reference }),
            "rm {}" => Self::new(format!("Remove {name}"), RmRequest { references: all, now: false }),
            "rm {} --now" => Self::new("Delete permanently", RmRequest { references: all, now: true }).only(OWNERS),
            "forget {} --before=now" => {
                let request = ForgetRequest { reference, before: timestamp_now().as_millisecond() };
                Self::new("Delete old versions", request)
            }
            "erase --confirm {}" => Self::new("Erase", EraseRequest { reference, confirm: true, only: Vec::new() }),
            "copies {} {}" => {
                let copies: u8 = all.get(1)?.parse().ok()?;
                let request = CopiesRequest { reference: Some(reference), all: false, copies: Some(copies) };
                Self {
                    outcome: Some(format!("Now keeping {copies} copies.")),
                    ..Self::new(format!("Keep {copies} copies"), request)
                }
            }
            "sync {} --resume" => {
                let request = SyncStartRequest { paused: Some(false), ..folder()? };
                Self::new("Sync now", request).only(credentials_for("/api/v1/folder-pause"))
            }
            "sync {} --stop" => {
                let request = SyncStopRequest { path: folder()?.path, typed: None };
                Self::new("Stop syncing", request).only(OWNERS)
            }
            // A login that may approve a folder's pending change may also reject it.
            "sync {} --undo" => {
                let request = SyncStartRequest { undo: true, ..folder()? };
                Self::new("Restore files", request).only(credentials_for("/api/v1/sync-confirm"))
            }
            "sync {} --confirm" | "sync {} --confirm --yes" => {
                let request = SyncStartRequest { confirm: true, yes: command.pattern.ends_with("--yes"), ..folder()? };
                Self::new("Sync again", request).only(credentials_for("/api/v1/sync-confirm"))
            }
            "backup run {}" => Self::new(format!("Back up to {name}"), BackupRunRequest { name }).only(OWNERS),
            "backup verify {}" => Self::new(format!("Check {name}"), BackupVerifyRequest { name }).only(OWNERS),
            // Pruning needs the local token, so that a stolen token cannot be used to delete backups.
            "backup prune {}" => Self::new(format!("Prune {name}"), BackupPruneRequest { name, dry_run: false })
                .only(&[Credential::LocalToken]),
            "release {}" => Self::new(format!("Release {name}"), ReleaseRequest { reference }),
            "web --end-login={}" => {
                let label = node.logins().list().into_iter().find(|login| login.id == name)?.label;
                Self::new(format!("Log out {label}"), LoginEndRequest { id: name }).only(OWNERS)
            }
            "web --new-certificate" => Self::new("Renew certificate", CertificateRequest { replace: true })
                .only(credentials_for("/api/v1/setting")),
            _ => return None,
        })
    }

    /// Creates a step that needs the same credentials as the request's own API route.
    fn new<V: ApiCommand<Answer: Serialize>>(label: impl Into<String>, request: V) -> Self {
        Self { needs_recovery_code: false, ..Self::with_code(label.into(), |_| request) }
    }

    fn with_code<V: ApiCommand<Answer: Serialize>>(
        label: String,
        request: impl FnOnce(String) -> V + Send + 'static,
    ) -> Self {
        let runner: StepRunner = Box::new(|api, code| {
            Box::pin(async move {
                let answers = collect_results(&api, request(code)).await?;
                Ok(answers.iter().map(|answer| serde_json::json!(answer)).collect())
            })
        });
        Self {
            label,
            credentials: credentials_for(&["/api/v1/", V::PATH].concat()),
            needs_recovery_code: true,
            effect: None,
            outcome: None,
            runner,
        }
    }

    fn only(self, credentials: &'static [Credential]) -> Self {
        Self { credentials, ..self }
    }

    /// Runs the step, and returns its results.
    ///
    /// # Errors
    /// Fails if the step's command fails.
    pub async fn run(self, api: ApiState<LocalNode>, recovery_code: String) -> Result<Vec<Value>> {
        (self.runner)(api, recovery_code).await
    }
}
