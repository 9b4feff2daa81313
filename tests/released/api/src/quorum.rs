//! The released public items of `quorum`.

use quorum::Rule::FourOfSix as _;
use quorum::ledger::Ledger as _;
use quorum::members::{MemberSet as _, Rule as _};
use quorum::points::{Scls as _, by_place as _, gcl as _, reached_by as _};
use quorum::{
    Ledger as _, MemberSet as _, Rule as _, Scls as _, by_place as _, gcl as _, ledger as _,
    members as _, points as _, reached_by as _,
};

members!(quorum::Ledger: new add_group advance vdl vcl last gcl tail last_part tail_at invariants);
members!(quorum::MemberSet: with without contains intersection count is_empty iter subsets EMPTY
    ALL);
members!(quorum::Rule: writes decides);
