//! List commands on one key: `LPUSH`, `LPOP`, `LRANGE` and their variants.
use super::{OpResult, count_arg, number, values};
use crate::errors::{SYNTAX, quoted, wrong_arity};
use crate::resp::Resp;
use crate::values::{PlanResult, ValueCall};
use orbweb_protocol::collection::CollectionKind::List;
use orbweb_protocol::collection::{
    CollectionOp, End, ListOp, MemberOp, Parts, RangeRead, Search, Selection,
};

const RANK_IS_ZERO: Resp = Resp::static_error(
    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list",
);

fn first_element(result: OpResult) -> Resp {
    values(result).pop().unwrap_or(Resp::Nil)
}

pub(super) fn read_range(first: i64, last: i64) -> MemberOp {
    MemberOp::Read(RangeRead::new(Selection::Ranks(first, last), Parts::Values))
}

/// A negative number starts a search at the end.
fn start_of_search(number: i64) -> End {
    if number < 0 { End::Back } else { End::Front }
}

pub(crate) fn push(call: &ValueCall<'_>, end: End, if_exists: bool) -> PlanResult {
    call.plan_op(
        CollectionOp::List(ListOp::Push { end, elements: call.values_from(2)?, if_exists }),
        number,
    )
}

pub(crate) fn pop(call: &ValueCall<'_>, end: End) -> PlanResult {
    if call.args.len() > 3 {
        return Err(wrong_arity(&quoted(call.args[0]).to_ascii_lowercase()));
    }
    match call.pop_count()? {
        None => call.plan_shared_op(List, MemberOp::Pop(end, 1), first_element),
        Some(count) => call.plan_shared_op(List, MemberOp::Pop(end, count), |result| {
            if result.existed { Resp::Array(values(result)) } else { Resp::NilArray }
        }),
    }
}

pub(crate) fn lrange(call: &ValueCall<'_>) -> PlanResult {
    call.plan_shared_op(List, read_range(call.integer(2)?, call.integer(3)?), |it| {
        Resp::Array(values(it))
    })
}

pub(crate) fn lindex(call: &ValueCall<'_>) -> PlanResult {
    let index = call.integer(2)?;
    call.plan_shared_op(List, read_range(index, index), first_element)
}

pub(crate) fn lset(call: &ValueCall<'_>) -> PlanResult {
    call.plan_op(CollectionOp::List(ListOp::Replace(call.integer(2)?, call.value(3)?)), |result| {
        if result.existed { Resp::OK } else { Resp::static_error("ERR no such key") }
    })
}

pub(crate) fn linsert(call: &ValueCall<'_>) -> PlanResult {
    let side = call.end(2, ["before", "after"])?;
    let op = ListOp::InsertAt { pivot: call.value(3)?, side, element: call.value(4)? };
    call.plan_op(CollectionOp::List(op), |it| {
        Resp::Integer(it.number.unwrap_or(-i64::from(it.existed)))
    })
}

pub(crate) fn ltrim(call: &ValueCall<'_>) -> PlanResult {
    call.plan_op(CollectionOp::List(ListOp::Trim(call.integer(2)?, call.integer(3)?)), |_| Resp::OK)
}

pub(crate) fn lrem(call: &ValueCall<'_>) -> PlanResult {
    let limit = call.integer(2)?;
    let count = if limit == 0 { u64::MAX } else { limit.unsigned_abs() };
    let search = Search { count, ..Search::first(call.value(3)?, start_of_search(limit)) };
    call.plan_op(CollectionOp::List(ListOp::RemoveEqual(search)), number)
}

pub(crate) fn lpos(call: &ValueCall<'_>) -> PlanResult {
    let (mut search, mut has_count) = (Search::first(call.value(2)?, End::Front), false);
    let limit = |arg, error| {
        count_arg(arg, 0, Resp::static_error(error)).map(|it| if it == 0 { u64::MAX } else { it })
    };
    for index in (3..call.args.len()).step_by(2) {
        let arg = call.args.get(index + 1).ok_or(SYNTAX)?;
        if call.is(index, "rank") {
            let rank = call.integer(index + 1)?;
            search.skip = rank.unsigned_abs().checked_sub(1).ok_or(RANK_IS_ZERO)?;
            search.from = start_of_search(rank);
        } else if call.is(index, "count") {
            (search.count, has_count) = (limit(arg, "ERR COUNT can't be negative")?, true);
        } else if call.is(index, "maxlen") {
            search.scan_max = limit(arg, "ERR MAXLEN can't be negative")?;
        } else {
            return Err(SYNTAX);
        }
    }
    let op = CollectionOp::List(ListOp::Find(search));
    match has_count {
        true => call.plan_op(op, |it| {
            Resp::Array(it.numbers().into_iter().flatten().map(Resp::count).collect())
        }),
        false => call.plan_op(op, |it| it.numbers().pop().flatten().map_or(Resp::Nil, Resp::count)),
    }
}

impl ValueCall<'_> {
    /// Parses an argument that is the word for the front or that for the back.
    pub(super) fn end(&self, index: usize, [front, back]: [&str; 2]) -> Result<End, Resp> {
        let found =
            [(front, End::Front), (back, End::Back)].into_iter().find(|it| self.is(index, it.0));
        found.map(|(_, end)| end).ok_or(SYNTAX)
    }
}
