//! The whole-node scenarios, one per file. Each is an async function that starts with all nodes serving and clients
//! publishing, and returns once the cluster has quiesced.
mod aftermath;
mod blips;
mod bridge;
mod changing_sides;
mod clocks;
mod crowd;
pub(super) mod cut_off_join;
mod databases;
mod disks;
mod disorder;
mod fifty;
mod flapping_link;
mod freezes;
mod full_target;
mod heavy_loss;
mod hot_channel;
mod isolate_one;
mod join;
mod join_five;
mod kill_claimant;
mod kill_gateway;
mod kill_leaving;
mod kill_owner;
mod late_moves;
mod late_resume;
pub(super) mod logins;
mod lookalikes;
mod loss;
pub(super) mod lost_records;
mod lost_stream;
mod misfits;
mod moving_keys;
mod narrow_links;
mod one_way;
pub(super) mod orchestrator;
mod other_copies;
mod outage;
mod overflow;
mod overload;
mod pause;
mod php_devices;
mod quiet_rooms;
mod reconnect_storm;
mod records;
mod rolling_restart;
mod slow_clients;
mod slow_link;
mod slow_node;
mod smoke;
mod split_halves;
mod standstill;
mod starvation;
mod strangers;
mod swarm;
mod three_way;
mod upgrade;
mod zone_loss;

use anyhow::ensure;
use orbweb_config::Partition;

use super::Cluster;
use super::plan::Plan;
use crate::checkers::{contiguous, in_order, no_duplicates, positions, split_brain};
use crate::scenario::Scenario;

/// Runs a scenario and checks the guarantees. The error lists all violations.
pub(super) async fn run_and_check(
    scenario: Scenario,
    plan: &Plan,
    cluster: &mut Cluster,
) -> anyhow::Result<()> {
    cluster.start().await?;
    if scenario.has_ephemeral_workload() {
        cluster.start_ephemeral_workload();
    }

    let mut results = vec![dispatch(scenario, plan, cluster).await];
    let may_partition = scenario.may_partition() || plan.may_partition(cluster.setup.nodes);
    let history = cluster.history.borrow();
    results.push(positions::check_all(&history));
    results.push(contiguous::check(&history, may_partition));
    results.push(no_duplicates::check(&history, may_partition));
    results.extend(cluster.ephemeral_log.as_ref().map(|log| log.borrow().check_order()));
    if !may_partition {
        results.push(in_order::check(&history));
        results.extend(cluster.session_log.as_ref().map(|log| log.borrow().check_order()));
    }
    if cluster.setup.partition == Partition::Majority {
        results.push(split_brain::check(&cluster.event_log.events(), cluster.setup.machines()));
    }
    let violations: Vec<String> =
        results.into_iter().filter_map(|v| Some(format!("{:#}", v.err()?))).collect();
    ensure!(violations.is_empty(), "{}", violations.join("\n"));
    Ok(())
}

async fn dispatch(scenario: Scenario, plan: &Plan, cluster: &mut Cluster) -> anyhow::Result<()> {
    match scenario {
        Scenario::Smoke => smoke::run(cluster).await,
        Scenario::KillOwner => kill_owner::run(cluster).await,
        Scenario::KillGateway => kill_gateway::run(cluster).await,
        Scenario::KillClaimant => kill_claimant::run(cluster).await,
        Scenario::RollingRestart => rolling_restart::run(cluster).await,
        Scenario::KillLeaving => kill_leaving::run(cluster).await,
        Scenario::Join => join::run(cluster).await,
        Scenario::JoinFive => join_five::run(cluster).await,
        Scenario::CutOffJoin | Scenario::CutOffQuorum => cut_off_join::run(cluster).await,
        Scenario::CutOffLayout => cut_off_join::layout::run(cluster).await,
        Scenario::LoneJoiner => cut_off_join::lone_joiner::run(cluster).await,
        Scenario::Fifty => fifty::run(cluster).await,
        Scenario::ReconnectStorm => reconnect_storm::run(cluster).await,
        Scenario::SlowClients => slow_clients::run(cluster).await,
        Scenario::IsolateOne => isolate_one::run(cluster).await,
        Scenario::OneWay => one_way::run(cluster).await,
        Scenario::FlappingLink => flapping_link::run(cluster).await,
        Scenario::Blips => blips::run(cluster).await,
        Scenario::SlowLink => slow_link::run(cluster).await,
        Scenario::NarrowLinks => narrow_links::run(cluster).await,
        Scenario::SplitHalves => split_halves::run(cluster).await,
        Scenario::ThreeWay => three_way::run(cluster).await,
        Scenario::Overflow => overflow::run(cluster).await,
        Scenario::Aftermath => aftermath::run(cluster).await,
        Scenario::LateResume => late_resume::run(cluster).await,
        Scenario::LostStream => lost_stream::run(cluster).await,
        Scenario::Crowd => crowd::run(cluster).await,
        Scenario::QuietRooms => quiet_rooms::run(cluster).await,
        Scenario::ChangingSides => changing_sides::run(cluster).await,
        Scenario::Bridge => bridge::run(cluster).await,
        Scenario::Loss => loss::run(cluster).await,
        Scenario::HeavyLoss => heavy_loss::run(cluster).await,
        Scenario::Disorder => disorder::run(cluster).await,
        Scenario::Standstill => standstill::run(cluster).await,
        Scenario::Pause => pause::run(cluster).await,
        Scenario::Starvation => starvation::run(cluster).await,
        Scenario::Freezes => freezes::run(cluster).await,
        Scenario::Overload => overload::run(cluster).await,
        Scenario::SlowNode => slow_node::run(cluster).await,
        Scenario::ZoneLoss => zone_loss::run(cluster).await,
        Scenario::HotChannel => hot_channel::run(cluster).await,
        Scenario::Records => records::run(cluster).await,
        Scenario::Databases => databases::run(cluster, false).await,
        Scenario::Conversion => databases::run(cluster, true).await,
        Scenario::LateMoves => late_moves::run(cluster).await,
        Scenario::MovingKeys => moving_keys::run(cluster).await,
        Scenario::FullTarget => full_target::run(cluster).await,
        Scenario::Clocks => clocks::run(cluster).await,
        Scenario::Logins => logins::run(cluster).await,
        Scenario::PhpDevices => php_devices::run(cluster).await,
        Scenario::LostRecords => lost_records::run(cluster).await,
        Scenario::Strangers => strangers::run(cluster).await,
        Scenario::Lookalikes => lookalikes::run(cluster).await,
        Scenario::Misfits => misfits::run(cluster).await,
        Scenario::Upgrade => upgrade::run(cluster).await,
        Scenario::OtherCopies => other_copies::run(cluster).await,
        Scenario::Outage => outage::run(cluster).await,
        Scenario::Orchestrator => orchestrator::run(cluster).await,
        Scenario::Disks => disks::run(cluster).await,
        Scenario::Swarm => swarm::run(plan, cluster).await,
        Scenario::Closings | Scenario::Bus => {
            anyhow::bail!("{scenario} is not a whole-node scenario")
        }
    }
}
