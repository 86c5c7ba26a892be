//! This crate's rules for [mutation testing](orbweb_protocol::rules).

orbweb_protocol::rules! {
    /// A member that stalls repeatedly, or whose disk blocks acknowledgements, gives up its slots.
    Standby = "standby",
    /// No more members are on standby than are healthy.
    StandbyLimit = "standby-limit",
    /// A member returns from standby only after it has been well for a while.
    StandbyProbation = "standby-probation",
    /// A flapping member waits for its slots on standby, and so serves its clients.
    ServeWhileDamped = "serve-while-damped",
    /// After a stall, a node serves as soon as it has new gossip from a majority.
    ResumeOnGossip = "resume-on-gossip",
    /// A node's own long stalls don't count towards the silence of its peers.
    SuspectWhileRunning = "suspect-while-running",
    /// A node that restarts with its disk knows the layout of its keys.
    StoreLayout = "store-layout",
}
