//! Tests that compare the object reader with git itself.

use std::process::Command;

use super::*;

#[test]
fn objects_are_read_as_git_reads_them() {
    for format in ["sha1", "sha256"] {
        let top = tempfile::tempdir().unwrap();
        let run = |script: &str| {
            let output = Command::new("sh").args(["-ec", script]).current_dir(&top).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            output.stdout
        };
        run(&format!(
            "git init -q --object-format={format}; seq 40000 >text
             for n in 1 2 3 4; do
               sed \"${{n}}3000d\" text >new; echo $n >>new; mv new text
               git add .; git -c user.name=a -c user.email=a@example.org commit -qm $n
             done"
        ));
        let listed = String::from_utf8(run("git cat-file --batch-all-objects --batch-check")).unwrap();
        let objects = GitObjects::of(&Dir::open(&top.path().join(".git")).unwrap()).unwrap().unwrap();
        let long_offsets =
            "cd .git/objects/pack; rm -f *.idx *.rev; git index-pack --index-version=2,64 \"$PWD\"/*.pack";
        for packing in [":", "git repack -adf", "git -c repack.useDeltaBaseOffset=false repack -adf", long_offsets] {
            run(packing);
            for line in listed.lines() {
                let [id, kind, _] = line.split(' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
                let object = objects.read(id, MAX_TREE_BYTES).unwrap().expect(packing);
                assert!(object.content == run(&format!("git cat-file {kind} {id}")), "{packing}: {line}");
                assert_eq!(object.is_commit, kind == "commit");
                assert!(objects.has(id).unwrap() && !objects.has(&"7".repeat(id.len())).unwrap());
            }
        }
    }
}
