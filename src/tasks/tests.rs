//! Which ends are told.
use std::future::{pending, ready};

use super::*;

fn task_exit(part: &str, panicked: bool) -> TaskExit {
    TaskExit { name: part.to_owned(), panicked }
}

// One test, because all share what a process has once.
#[tokio::test]
async fn critical_exits_and_all_panics_except_those_of_isolated_tasks_are_reported() {
    let panics = || async { panic!("a fault") };
    spawn_critical("returns", ready(()));
    assert_eq!(next_exit().await, task_exit("returns", false));
    spawn_critical("panics", panics());
    assert_eq!(next_exit().await, task_exit("panics", true));
    spawn_critical("is ended", pending()).abort();
    assert_eq!(next_exit().await, task_exit("is ended", false));
    spawn_critical_thread("has a thread".to_owned(), || panic!("a fault")).expect("a thread");
    assert_eq!(next_exit().await, task_exit("has a thread", true));
    assert_eq!(critical_tasks().len(), 0);

    spawn_background("is done", ready(())).await.expect("no panic");
    assert!(spawn_isolated(panics()).await.is_err());
    spawn_background("isn't done", panics());
    let last = next_exit().await;
    assert_eq!(last.to_string(), r#"its part "isn't done" has panicked"#);

    for task in
        [spawn_critical("ends with the node", ready(())), spawn_critical("fails then", panics())]
    {
        let _result = task.await;
    }
    assert_eq!((take_panic(), take_panic()), (Some(task_exit("fails then", true)), None));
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
