//! Which ends are told.
use std::future::{pending, ready};

use super::*;

fn ended(part: &str, panicked: bool) -> Broken {
    Broken { part: part.to_owned(), panicked }
}

// One test, because all share what a process has once.
#[tokio::test]
async fn the_end_of_a_part_is_told_and_so_is_any_panic_but_that_of_a_single_call() {
    let panics = || async { panic!("a fault") };
    part("returns", ready(()));
    assert_eq!(broken().await, ended("returns", false));
    part("panics", panics());
    assert_eq!(broken().await, ended("panics", true));
    part("is ended", pending()).abort();
    assert_eq!(broken().await, ended("is ended", false));
    thread("has a thread".to_owned(), || panic!("a fault")).expect("a thread");
    assert_eq!(broken().await, ended("has a thread", true));
    assert_eq!(parts().len(), 0);

    errand("is done", ready(())).await.expect("no panic");
    assert!(single(panics()).await.is_err());
    errand("isn't done", panics());
    let last = broken().await;
    assert_eq!(last.to_string(), r#"its part "isn't done" has panicked"#);

    for task in [part("ends with the node", ready(())), part("fails then", panics())] {
        let _ended = task.await;
    }
    assert_eq!((panicked(), panicked()), (Some(ended("fails then", true)), None));
}

#[test]
fn watching_a_task_takes_no_second_room_for_it() {
    let large = async {
        let kept = [0_u8; 10_000];
        pending::<()>().await;
        std::hint::black_box(kept);
    };
    assert!(size_of_val(&watched("large", false, large)) < 1_000);
}
