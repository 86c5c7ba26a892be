//! Fuzzes every parser of external input. Each target runs here as an ordinary test, with the same inputs for the same
//! seed. [`harness`] explains how to run it longer or to replay one input. `.ci/fuzz` runs the same targets with
//! coverage guidance.
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "the fuzzer prints its progress and failures"
)]

mod harness;
mod mutate;
mod targets;

macro_rules! tests {
    ($($name:ident)*) => {
        $(
            #[test]
            fn $name() {
                harness::run(targets::find(stringify!($name)));
            }
        )*

        #[test]
        fn every_target_is_a_test() {
            let names: Vec<&str> = targets::TARGETS.iter().map(|target| target.name).collect();
            assert_eq!(names, [$(stringify!($name)),*]);
        }
    };
}

tests! { websocket commands messages payloads tokens names settings gossip links lifelines cores workerman php resp }
