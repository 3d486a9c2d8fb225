//! Checks a dashboard view for accessibility problems with axe-core, and for content that is wider than the screen.

use std::{env, fs, path::Path, sync::LazyLock};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::json;

use super::Browser;

const SIZES: [(u32, u32); 2] = [(390, 780), (1280, 800)];
const SCRIPT: &str = include_str!("accessibility.js");

static AXE_SOURCE: LazyLock<Option<String>> = LazyLock::new(|| {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../.ci/page/node_modules/axe-core/axe.min.js");
    let source = fs::read_to_string(path).ok();
    if source.is_none() {
        let reason = "axe-core is missing; `scripts/check-page.sh --install` fetches it";
        assert!(crate::may_skip(), "{reason}");
        println!("\nskipped: {reason}");
    }
    source
});

impl Browser {
    /// Checks the current view in light and dark, at a phone's and a laptop's width. Saves the four screenshots in the
    /// directory `P2P_TEST_VIEWS`, if that is set.
    ///
    /// # Panics
    /// If axe-core reports something serious or critical, or the view overflows sideways.
    #[track_caller]
    pub fn assert_accessible(&self, name: &str) {
        self.load_axe();
        let viewport = self.viewport.get();
        let mut problems = Vec::new();
        for (width, height) in SIZES {
            self.set_viewport(width, height);
            for theme in ["light", "dark"] {
                let features = json!([{"name": "prefers-color-scheme", "value": theme}]);
                self.devtools("Emulation.setEmulatedMedia", &json!({ "features": features }));
                // A theme changes only colours, so the other rules run once for each width.
                let options = json!({"width": width, "coloursOnly": theme == "dark"});
                let found = self.run(&format!("{SCRIPT}\nreturn findProblems({options});"));
                let found: Vec<String> = serde_json::from_value(found).expect("a list of problems");
                problems.extend(found.iter().map(|problem| format!("{width} px, {theme}: {problem}")));
                self.save_view(&format!("{name}-{width}-{theme}"));
            }
        }
        assert!(problems.is_empty(), "{name} is not accessible:\n{}", problems.join("\n"));

        self.devtools("Emulation.setEmulatedMedia", &json!({"features": []}));
        if let Some((width, height)) = viewport {
            self.set_viewport(width, height);
        } else {
            self.devtools("Emulation.clearDeviceMetricsOverride", &json!({}));
            self.viewport.set(None);
        }
        self.run(&format!("{SCRIPT}\nreturn settle();"));
    }

    fn load_axe(&self) {
        if let Some(source) = &*AXE_SOURCE
            && self.run("return 'axe' in window") == false
        {
            let loaded = self.devtools("Runtime.evaluate", &json!({ "expression": format!("{source};axe.version") }));
            assert!(loaded["result"]["value"].is_string(), "axe-core does not load: {loaded}");
        }
    }

    fn save_view(&self, name: &str) {
        let Some(directory) = env::var_os("P2P_TEST_VIEWS") else { return };
        let stem = name.replace(|character: char| !character.is_alphanumeric(), "-");
        let picture = BASE64_STANDARD.decode(self.screenshot()).expect("base64");
        fs::create_dir_all(&directory).expect("create dir");
        fs::write(Path::new(&directory).join(format!("{stem}.png")), picture).expect("write file");
    }
}
