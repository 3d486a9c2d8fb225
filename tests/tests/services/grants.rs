//! A property test of share links and limited logins: no grant ever opens another object than the one it was made for.
//!
//! The oracle numbers every file and folder when it is created. Contents do not identify them, because many are empty
//! or equal.

use std::collections::{BTreeMap, BTreeSet};

use p2p_node::{
    api::commands::{
        edit::{MkdirRequest, MvRequest},
        restore::RestoreRequest,
        rm::RmRequest,
    },
    daemon::identity::scope::LoginScope,
};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use serde_json::json;

use crate::{
    client::Login,
    household::{DESK, Household, NAS},
    machines::Machine,
};

const FOLDERS: &[&str] = &["a", "b", "a/x", "a/y", "b/x"];
const FILES: &[&str] = &["a/f", "a/g", "a/x/f", "a/y/f", "b/f", "b/x/f"];
const STEPS: usize = 70;

type Objects = BTreeMap<String, u32>;

fn is_within(path: &str, top: &str) -> bool {
    path.strip_prefix(top).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

enum Credential {
    Link(String),
    Login(Machine, String),
}

struct Grant {
    credential: Credential,
    path: &'static str,
    /// `None` for a login whose name does not exist yet.
    object: Option<u32>,
}

#[derive(Default)]
struct Oracle {
    objects: Objects,
    /// What a restore of each path brings back.
    trash: BTreeMap<&'static str, Objects>,
    vacated: BTreeSet<String>,
    created: u32,
    grants: Vec<Grant>,
    story: Vec<String>,
}

impl Oracle {
    fn has_room_at(&self, path: &str) -> bool {
        let has_parent = path.rsplit_once('/').is_none_or(|(parent, _)| self.objects.contains_key(parent));
        has_parent && !self.objects.contains_key(path)
    }

    fn create(&mut self, path: &str) {
        self.created += 1;
        self.objects.entry(path.to_owned()).or_insert(self.created);
    }

    fn take(&mut self, top: &str) -> Objects {
        self.trash.retain(|path, _| !is_within(path, top));
        let taken: Objects = self.objects.extract_if(.., |path, _| is_within(path, top)).collect();
        self.vacated.extend(taken.keys().cloned());
        taken
    }

    /// Makes a random change on `machine` and in the oracle, and describes it.
    async fn step(&mut self, home: &Household, machine: Machine, random: &mut StdRng) -> Option<String> {
        let client = home.on(machine);
        let is_folder = random.random_bool(0.6);
        let places = if is_folder { FOLDERS } else { FILES };
        let [path, other] = [(); 2].map(|()| *places.choose(random).unwrap());
        let object = self.objects.get(path).copied();
        let mut grant = |credential| self.grants.push(Grant { credential, path, object });
        let done = match (object, random.random_range(0..10)) {
            (_, 0) if !path.contains('/') => {
                let grants = vec![client.node.fs().anchor_name(path).await.unwrap()];
                let scope = LoginScope { only: vec![path.to_owned()], grants, ..LoginScope::default() };
                grant(Credential::Login(machine, client.new_device_with("guest", scope).0));
                "login".to_owned()
            }
            (Some(_), 0..3) => {
                grant(Credential::Link(client.share(path).await.unwrap()));
                "share".to_owned()
            }
            (Some(_), 3..5) => {
                // A machine whose own folder of this name is in the trash refuses to remove another machine's.
                client.command::<RmRequest>(json!({ "references": [path] })).await.ok()?;
                let removed = self.take(path);
                self.trash.insert(path, removed);
                "rm".to_owned()
            }
            (Some(_), 5..9) if self.has_room_at(other) && !is_within(other, path) => {
                client.command::<MvRequest>(json!({ "sources": [path], "destination": other })).await.ok()?;
                let moved = self.take(path);
                self.objects.extend(moved.into_iter().map(|(old, number)| (old.replacen(path, other, 1), number)));
                format!("mv to {other} from")
            }
            (None, _) if !self.has_room_at(path) => return None,
            (None, 0..6) if self.trash.contains_key(path) => {
                client.command::<RestoreRequest>(json!({ "reference": path })).await.ok()?;
                self.objects.extend(self.trash.remove(path).unwrap());
                "restore".to_owned()
            }
            (None, _) if is_folder => {
                client.command::<MkdirRequest>(json!({ "references": [path] })).await.unwrap();
                self.create(path);
                "mkdir".to_owned()
            }
            _ if is_folder => return None,
            _ => {
                let unique = self.story.len().to_string();
                let content = *["", "same", "same", &unique].choose(random).unwrap();
                home.put(machine, path, content).await;
                self.create(path);
                format!("put {content:?}")
            }
        };
        Some(format!("{machine}: {done} {path}"))
    }

    /// Tries some of the grants, and returns how many opened. Skipping the others tests reviews that span many
    /// versions.
    async fn check(&mut self, home: &Household, random: &mut StdRng) -> usize {
        let mut opened = 0;
        for grant in &mut self.grants {
            let present = self.objects.get(grant.path).copied();
            grant.object = grant.object.or(present);
            if random.random_bool(0.6) {
                continue;
            }
            let answer = match &grant.credential {
                Credential::Link(link) => home.on(*[NAS, DESK].choose(random).unwrap()).download(link).await,
                Credential::Login(machine, secret) => {
                    let line = format!("GET /api/v1/ls-inside?reference={}", grant.path);
                    home.on(*machine).http(Login::Phone(secret), &line, "").await
                }
            };
            let is_own = present.is_some() && present == grant.object;
            let (path, story) = (grant.path, &self.story);
            assert!(is_own || answer.is_err(), "a grant for {path} opens another object after {story:#?}");
            // Where an object has left, a grant may end early, because its own object can come to equal that one.
            let must_open = is_own && !self.vacated.contains(path);
            assert!(answer.is_ok() || !must_open, "a grant for {path} fails after {story:#?}");
            opened += usize::from(answer.is_ok());
        }
        opened
    }
}

/// `GRANT_SEEDS` sets the number of runs.
#[tokio::test(start_paused = true)]
async fn no_grant_opens_another_object() {
    let seeds = std::env::var("GRANT_SEEDS").map_or(4, |count| count.parse().unwrap());
    let mut opened = 0;
    for seed in 0..seeds {
        let home = Household::found_with(2, |settings| settings.trash_period *= 1000).await;
        let mut random = StdRng::seed_from_u64(seed);
        let mut oracle = Oracle { story: vec![format!("seed {seed}")], ..Oracle::default() };
        while oracle.story.len() < STEPS {
            let machine = *[NAS, NAS, DESK].choose(&mut random).unwrap();
            let Some(done) = oracle.step(&home, machine, &mut random).await else { continue };
            oracle.story.push(done);
            opened += oracle.check(&home, &mut random).await;
        }
    }
    assert!(opened > 0);
}
