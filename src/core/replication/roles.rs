//! The steps that an owner or a follower takes in one slot. They know nothing of other slots.
mod follower;
mod owner;
mod replica_set;
