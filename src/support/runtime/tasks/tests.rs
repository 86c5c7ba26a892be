//! Tests of which task exits are reported.
use std::future::{pending, ready};

use super::*;

fn task_exit(name: &str, panicked: bool) -> TaskExit {
    TaskExit { name: name.to_owned(), panicked }
}

// A single test, because the exit queue is global to the process.
#[tokio::test]
async fn critical_exits_and_all_panics_except_those_of_isolated_tasks_are_reported() {
    let panics = || async { panic!("a test panic") };
    spawn_critical("returns", ready(()));
    assert_eq!(next_exit().await, task_exit("returns", false));
    spawn_critical("panics", panics());
    assert_eq!(next_exit().await, task_exit("panics", true));
    spawn_critical("is aborted", pending()).abort();
    assert_eq!(next_exit().await, task_exit("is aborted", false));
    spawn_critical_thread("has a thread".to_owned(), || panic!("a test panic")).expect("a thread");
    assert_eq!(next_exit().await, task_exit("has a thread", true));
    assert_eq!(critical_tasks().len(), 0);

    spawn_background("is done", ready(())).await.expect("no panic");
    assert!(spawn_isolated(panics()).await.is_err());
    spawn_background("isn't done", panics());
    let last = next_exit().await;
    assert_eq!(last.to_string(), r#"its task "isn't done" has panicked"#);

    for task in [
        spawn_critical("exits at shutdown", ready(())),
        spawn_critical("panics at shutdown", panics()),
    ] {
        let _result = task.await;
    }
    assert_eq!((take_panic(), take_panic()), (Some(task_exit("panics at shutdown", true)), None));
}

#[test]
fn supervising_a_task_does_not_store_its_future_twice() {
    let large = async {
        let buffer = [0_u8; 10_000];
        pending::<()>().await;
        std::hint::black_box(buffer);
    };
    assert!(size_of_val(&supervised("large", false, large)) < 1_000);
}
