//! Traces that break a law today. One that no longer does belongs to the `stories`.

macro_rules! stalls {
    ($($name:ident: $trace:literal => $law:expr,)*) => {$(
        #[test]
        #[ignore = "run by .ci/run"]
        fn $name() {
            let trace = super::steps::parse($trace);
            let (taken, violation) = super::run(1, &trace).expect_err("it still stalls");
            assert_eq!((taken, violation.law), (trace.len(), $law), "{violation}");
        }
    )*};
}

stalls! {
    two_one_way_folders_are_advised_to_take_a_name_from_each_other:
        "nas add docs/a; nas offline; nas sync docs/b; desk sync docs/c; desk follow-advice"
        => super::advice::ADVICE_LEADS_TO_SAFE,
    trash_of_an_absent_writer_stays_without_a_finding:
        "desk discard; desk kill; nas expect-freeing" => super::progress::EXPIRED_IS_FREED,
    no_advice_frees_the_trash_of_a_light_machine_that_is_gone:
        "laptop light; nas add docs/a; laptop discard; laptop gone; nas neglect; nas follow-advice; nas expect-freeing"
        => super::progress::EXPIRED_IS_FREED,
}
