//! Runs every reader of data from outside on inputs that nobody would write. Each target is a plain test
//! here, with the same inputs for the same seed. [`harness`] says how to run it longer, or on one input
//! again. `.ci/fuzz` runs the same targets guided by coverage.
#![expect(clippy::print_stdout, clippy::print_stderr, reason = "people read what it says")]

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

tests! { websocket commands messages payloads tokens names settings gossip links lifelines cores workerman resp }
