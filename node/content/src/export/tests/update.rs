//! Tests of updates that are interrupted, and of updates between arbitrary trees.

use super::*;

/// A chunk source that calls a hook before each fetch. The fetch fails if the hook returns `false`.
#[derive(Clone)]
struct HookedSource(MemorySource, Arc<dyn Fn(Cid) -> bool + Send + Sync>);

impl ChunkSource for HookedSource {
    async fn chunk(&self, cid: Cid, bytes: u64) -> Result<(Chunk, PeerId), FetchError> {
        if self.1(cid) { self.0.chunk(cid, bytes).await } else { Err(FetchError::Stopped) }
    }
}

/// Exports `root` to `out/it`, treating every call as a version of the same name.
async fn get_version(
    fixture: &ExportFixture,
    root: Cid,
    hook: impl Fn(Cid) -> bool + Send + Sync + 'static,
) -> Result<ExportOutcome> {
    let mut found = resolve_root(root, &[], "it", HookedSource(fixture.memory.clone(), Arc::new(hook))).await?;
    found.origin = Some("name".into());
    let options = GetOptions { footprints: Some(fixture.path("scans")), ..fixture.options() };
    let (progress, blocking) = (watch::channel(JobProgress::default()).0, BlockingPool::new(TaskGroup::detached()));
    write_out(found, options, &fixture.path("tmp"), &progress, &blocking).await
}

#[tokio::test]
async fn an_interrupted_update_keeps_edits_and_can_be_finished_or_undone() {
    for last in ["one", "two"] {
        let fixture = ExportFixture::new();
        let [one, two] = ["one", "two"].map(|version| {
            for name in ["a", "b", "c", "d", "e", version] {
                let folder = format!("{version}/{name}");
                fs::create_dir_all(fixture.path(&folder)).expect("a directory");
                fs::write(fixture.path(&folder).join("file"), &folder).expect("a file");
                fs::write(fixture.path(&folder).join("same"), name).expect("a file");
            }
            fixture.add(version, ReadOptions::default())
        });
        let (out, leaf) = (fixture.path("out/it"), Cid::of(Codec::Raw, b"two/c"));
        get_version(&fixture, one, |_| true).await.expect("nothing is there yet");
        get_version(&fixture, two, move |cid| cid != leaf).await.expect_err("a chunk is missing");
        assert_eq!(describe(&out), describe(&fixture.path("one")));

        let names_file = |message: &str| message.replace(std::path::MAIN_SEPARATOR, "/").contains("c/file");
        let edited = out.join("c/file");
        let edit = move |cid| cid != leaf || fs::write(&edited, "mine!").is_ok();
        let error = get_version(&fixture, two, edit).await.expect_err("a file is edited during the download");
        assert!(names_file(&error.to_string()) && !out.join("one").exists(), "{error}");
        let error = get_version(&fixture, two, |_| true).await.expect_err("it is still edited");
        assert!(matches!(&error, ExportError::Changed { change, .. } if names_file(change)), "{error}");
        assert_eq!(fs::read(out.join("c/file")).expect("it stays"), b"mine!");

        fs::write(out.join("c/file"), "one/c").expect("a file");
        for _ in 0..2 {
            let root = if last == "one" { one } else { two };
            get_version(&fixture, root, |cid| cid != Cid::of(Codec::Raw, b"c")).await.expect("it is updated");
            assert_eq!(describe(&out), describe(&fixture.path(last)));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 16, ..ProptestConfig::default() })]

    #[test]
    fn any_version_updates_to_any_other(versions in prop::collection::vec((item(), any::<bool>()), 3)) {
        let fixture = ExportFixture::new();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        for (number, (item, preserve)) in versions.into_iter().enumerate() {
            let name = number.to_string();
            make(&fixture.path(&name), &item);
            let root = fixture.add(&name, ReadOptions { preserve, ..ReadOptions::default() });
            runtime.block_on(get_version(&fixture, root, |_| true))?;
            prop_assert_eq!(describe(&fixture.path("out/it")), describe(&fixture.path(&name)));
            prop_assert_eq!(fixture.names(), ["it"]);
        }
    }
}
