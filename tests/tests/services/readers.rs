//! Tests that machines that read the same data serve each other, and what a large read does to a cache.

use std::{collections::BTreeMap, fs, time::Duration};

use futures::future::join_all;
use p2p_node::net::simulated::LinkProfile;
use p2p_node::{api::commands::get::GetRequest, settings::MachineRole};
use p2p_tests::process::tree::write_random;
use serde_json::json;
use tokio::time::sleep;

use crate::{
    household::{Household, NAS, until},
    machines::Machine,
};

const FILM_BYTES: u64 = 24 << 20;
const LINK: LinkProfile = LinkProfile { latency: Duration::from_millis(2), bytes_per_second: 12_500_000 };

/// Returns a NAS that stores a film, and light machines that know of it.
async fn cinema(readers: usize, configure: impl Fn(usize, &mut p2p_node::Settings)) -> (Household, Vec<Machine>) {
    let mut home = Household::found_over(LINK, 1).await;
    write_random(&home.write(NAS, "film", ""), 1, FILM_BYTES);
    home.add(NAS, "film", json!({ "name": "film" })).await;
    for reader in 0..readers {
        let light = |settings: &mut p2p_node::Settings| {
            settings.role = MachineRole::Light;
            configure(reader, settings);
        };
        home.machines.add(Some(NAS), light).await;
    }
    let readers = Vec::from_iter(1..=readers);
    for client in readers.iter().map(|reader| home.on(*reader)) {
        let is_ready = async || client.status().await.peers as usize == readers.len() && !client.ls().await.is_empty();
        until("it knows the film and all machines", is_ready).await;
    }
    (home, readers)
}

/// Downloads the film, and returns the bytes that each machine has supplied.
fn get(home: &Household, reader: Machine) -> impl Future<Output = BTreeMap<String, u64>> + use<> {
    let client = home.on(reader);
    let [original, output] = [NAS, reader].map(|machine| home.machines.home(machine, "film"));
    let directory = home.machines.home(reader, "");
    fs::create_dir_all(&directory).unwrap();
    async move {
        let request = json!({ "reference": "film", "output": output, "directory": directory, "force": false });
        let got = client.command::<GetRequest>(request).await.unwrap().remove(0);
        assert!(fs::read(output).unwrap() == fs::read(original).unwrap());
        got.from
    }
}

#[tokio::test(start_paused = true)]
async fn holder_sends_a_film_about_twice_to_each_site_and_readers_are_no_copies() {
    let site_of = |reader: usize| if reader < 6 { "home" } else { "cabin" };
    let (home, readers) = cinema(7, |reader, settings| settings.site = site_of(reader).parse().ok()).await;
    let supplied = join_all(readers.iter().map(|reader| get(&home, *reader))).await;
    let [nas, at_cabin] = [NAS, readers[6]].map(|machine| home.machines.peer(machine).to_string());
    let from_nas: u64 = supplied[..6].iter().filter_map(|from| from.get(&nas)).sum();
    assert!(from_nas <= 2 * FILM_BYTES, "{supplied:?}");
    assert!(supplied[6].keys().eq([&nas]) && supplied.iter().all(|from| !from.contains_key(&at_cabin)), "{supplied:?}");
    assert_eq!(home.stat(NAS, "film").await.1, 1);
}

#[tokio::test(start_paused = true)]
async fn readers_that_die_or_freeze_fail_no_other() {
    for freezes in [false, true] {
        let (mut home, readers) = cinema(6, |_, _| ()).await;
        let gets = Vec::from_iter(readers.iter().map(|reader| tokio::spawn(get(&home, *reader))));
        sleep(Duration::from_millis(700)).await;
        let mut survivors = Vec::new();
        for (reader, get) in readers.into_iter().zip(gets) {
            assert!(!get.is_finished());
            if reader % 2 == 0 {
                survivors.push(get);
                continue;
            }
            get.abort();
            if freezes { home.machines.freeze(reader) } else { home.machines.kill(reader).await }
        }
        for get in survivors {
            get.await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn large_read_leaves_the_cache_alone() {
    let (mut home, readers) = cinema(1, |_, settings| settings.capacity_bytes = Some(FILM_BYTES / 2)).await;
    let laptop = home.on(readers[0]);
    home.save(NAS, "docs", "letter").await;
    until("it is cached", async || laptop.cat("docs/text").await.is_ok()).await;
    get(&home, readers[0]).await;
    laptop.cat("film").await.unwrap();
    laptop.download(&laptop.share("film").await.unwrap()).await.unwrap();
    home.machines.kill(NAS).await;
    assert_eq!(laptop.cat("docs/text").await.unwrap(), "letter");
}

#[tokio::test(start_paused = true)]
async fn folder_with_only_large_subfolders_is_listed_on_a_light_machine() {
    let (home, readers) = cinema(1, |_, _| ()).await;
    // Each subfolder's node is too large for a batch of small chunks.
    for (folder, file) in ["a", "b"].into_iter().flat_map(|folder| (0..400).map(move |file| (folder, file))) {
        home.write(NAS, &format!("docs/{folder}/{file:0200}"), folder);
    }
    home.add(NAS, "docs", json!({ "name": "docs" })).await;
    let laptop = home.on(readers[0]);
    until("it knows the folder", async || laptop.ls().await.len() == 2).await;
    let mounted = crate::mounted::Mounted::on(&laptop).await;
    let mut names = Vec::new();
    let mut add = |name: &str, _| {
        names.push(name.to_owned());
        true
    };
    mounted.tree.read_directory(mounted.find("docs").await.unwrap(), 1, 0, &mut add).await.unwrap();
    assert_eq!(names, [".", "..", "a", "b"]);
}
