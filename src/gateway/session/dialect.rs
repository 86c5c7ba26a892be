//! Clients that speak another protocol than the gateway's own. Does what their dialect has understood.
use std::sync::Arc;

use crate::delivery::event::Recover;
use crate::gateway::dialect::{Deed, GrantedChannel, Introduction};
use crate::protocol::channel::Channel;
use crate::protocol::client::command::ConnectRequest;
use crate::protocol::codes::{Disconnect, ErrorCode};

use super::orders::About;
use super::refusal::unasked;
use super::{
    Code, CommandRefusal, Effects, Joined, Kind, Last, Phase, Scene, Session, SubscriptionState,
    limited, namespace,
};

impl Session {
    /// Tells a client that it is connected, or why it may not stay. Nobody knows its user yet.
    pub(in crate::gateway) fn meet(
        &mut self,
        introduction: Introduction,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) {
        let Introduction { dialect, app_name, app_version, refused, connections_max, .. } =
            introduction;
        if let Some(rejection) = refused {
            return effects.reject(rejection, "", scene);
        }
        let meters = &scene.rules.meters;
        if let Err(over) = meters.enter_app(&mut self.allowance, dialect.id(), connections_max) {
            return effects.refuse(0, limited(over.closing(), over));
        }
        let (name, version) = ((&*app_name).into(), (&*app_version).into());
        self.about = About::new(&ConnectRequest { name, version, ..Default::default() }, scene);
        // Without a token, the connection itself is what an operator can revoke.
        self.login.credentials.issued = Some(scene.unix_seconds());
        self.frame_pings = true;
        self.phase = Phase::Connected;
        effects.say(&dialect.greet(self.info.client, scene.rules.times.ping_interval));
        effects.connected = true;
    }

    /// Does what a message of such a client asks for.
    pub(in crate::gateway) fn hear(
        &mut self,
        message: &str,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) {
        let Some(dialect) = self.dialect.clone() else { return };
        let mut wanted = None;
        let done = match dialect.read(message, &self.info) {
            Deed::Answer(answer) => return effects.say(&answer),
            Deed::Refuse { cause, why, answer } => {
                scene.rules.refusals.note_of(&self.info.user, cause, &why);
                return effects.say(&answer);
            }
            Deed::Close(rejection) => return effects.reject(rejection, &self.info.user, scene),
            Deed::Unsubscribe(channel) => return self.end_by_order(&channel, scene, effects),
            Deed::Subscribe(granted) => {
                wanted = Some(granted.channel.clone());
                self.subscribe_granted(granted, scene, effects)
            }
            Deed::Publish(utterance) => {
                let counted = self.allowance.publication(utterance.channel.as_str());
                counted
                    .map_err(|over| limited(ErrorCode::TooManyRequests, over))
                    .and_then(|()| self.requester(scene).utter(utterance, &*dialect))
                    .and_then(|asked| self.requests.ask(asked, &scene.rules.bounds, effects))
            }
            Deed::SignIn { user, answer } => {
                self.sign_in(user, scene, effects).map(|()| effects.say(&answer))
            }
        };
        let Err(refusal) = done else { return };
        refusal.note(&scene.rules.refusals, &self.info.user);
        match refusal.code {
            Code::Error(code) => effects.say(&dialect.refuse(wanted.as_ref(), code, &refusal.why)),
            Code::Close(_) => effects.refuse(0, refusal),
        }
    }

    /// Subscribes the client to a channel that it may have. If it has the channel already, it is told so again.
    fn subscribe_granted(
        &mut self,
        GrantedChannel { channel, grant, last, is_signed }: GrantedChannel,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        let counted = self.allowance.subscription(channel.as_str());
        counted.map_err(|over| limited(ErrorCode::TooManyRequests, over))?;
        if let Some(subscription) = self.subscriptions.all.get(&channel) {
            if subscription.state == SubscriptionState::Active {
                effects.begin_again(&channel);
                effects.joined.push(Joined { channel, kind: Kind::ServerSide, wishes: None });
            }
            return Ok(());
        }
        namespace(&channel, scene)?;
        if !is_signed && scene.decides_about(&channel).is_some() {
            return Err(unasked("subscribe_hook"));
        }
        if let Some(user) = &grant.user {
            scene.must_fit(user)?;
            // Most of these clients never sign in. They have the limits of the first user that they show to others.
            self.allowance.sign_in(user).map_err(|over| limited(over.closing(), over))?;
        }
        scene.must_have_memory(grant.bytes())?;
        self.subscriptions.must_have_place(&channel, false, scene.rules.bounds.channels())?;
        let grant = grant.kept(&scene.rules.memory).if_any();
        let last = if last { Last::Wanted } else { Last::No };
        self.begin_server_side(&channel, grant, Recover::No, last, scene, effects);
        Ok(())
    }

    /// Makes the client one of this user's. From then on it gets what is sent to the user.
    fn sign_in(
        &mut self,
        user: Arc<str>,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        if self.info.user == user {
            return Ok(());
        }
        if !self.info.user.is_empty() {
            let why = "the client has signed in as another user already";
            return Err(CommandRefusal::because(Disconnect::PermissionDenied, why));
        }
        scene.must_fit(&user)?;
        self.allowance.sign_in(&user).map_err(|over| limited(over.closing(), over))?;
        self.info.user = user;
        if let Ok(inbox) = Channel::inbox(&self.info.user) {
            self.begin_server_side(&inbox, None, Recover::No, Last::No, scene, effects);
        }
        Ok(())
    }
}
