//! Tests how mtimes are synced. An mtime that is set back is synced like a mode change, but any other change of the
//! mtime alone does not trigger a sync.

use crate::household::{DESK, Household, PI};

#[tokio::test(start_paused = true)]
async fn only_a_date_that_is_set_back_by_over_a_day_is_synced() {
    let mut home = Household::two_way("put small 0; seq 50000 >large; touch -d '2024-05-10 12:00' small large").await;
    for (machine, date, other_has, new_versions) in [
        (DESK, "2024-05-09 13:00", "2024-05-10 12:00", 0),
        (DESK, "2025-01-01 00:00", "2024-05-10 12:00", 0),
        (DESK, "2020-07-01 08:00", "2020-07-01 08:00", 1),
        (PI, "1975-03-02 09:00", "1975-03-02 09:00", 1),
    ] {
        let before = home.version().await;
        home.change(machine, &format!("touch -d '{date}' small large")).await;
        home.meet().await;
        let other = if machine == DESK { PI } else { DESK };
        assert_eq!(home.sh(other, "for f in small large; do date -r $f '+%F %R'; done | uniq"), other_has);
        assert_eq!(home.version().await - before, new_versions, "{date}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_corrected_date_yields_to_an_edit_and_to_a_deletion() {
    let mut home = Household::two_way("put a 0; put b 0; put c 0").await;
    home.apart("put a 1; rm b", "touch -d 2020-07-01 a b c").await;
    assert_eq!(home.meet().await, "a=1 c=0");
    assert_eq!(home.sh(DESK, "date -r c +%F"), "2020-07-01");
    assert_ne!(home.sh(PI, "date -r a +%F"), "2020-07-01");
}
