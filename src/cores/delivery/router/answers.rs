//! Hands the answer to each question to the part that asked it.
use super::questions::{PendingQuestion, Purpose};
use super::{Context, Router};
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::Incarnation;
use crate::protocol::peer::{Answer, Subscribed};

impl Router {
    pub(super) fn handle_answer(
        &mut self,
        from: Incarnation,
        number: u64,
        answer: Answer,
        context: &mut Context<'_>,
    ) {
        let Some(question) = self.questions.answered(number, from, &answer, context) else {
            return;
        };
        if let Answer::Subscribed(Subscribed { position, recovered, .. }) = &answer
            && matches!(question.purpose, Purpose::Subscribe { .. })
            && !self.subscriptions.can_begin(&question.to, *position)
        {
            // The other subscribers here hold another position: bring them up to date first.
            question.postpone(context.now);
            question.begin_at(position.filter(|_| !recovered));
            let (slot, channel) = (question.to.slot, question.to.channel.clone());
            return self.subscriptions.catch_up(slot, &channel, &mut self.questions, context);
        }
        if let Some(question) = self.questions.remove(number) {
            self.settle(number, question, answer, context);
        }
        self.heeding.advance(&self.subscriptions.interests, &mut self.questions, context);
    }

    /// Ends questions that got no answer as if the owner had failed.
    pub(super) fn give_up(&mut self, numbers: Vec<u64>, context: &mut Context<'_>) {
        for number in numbers {
            if let Some(question) = self.questions.remove(number) {
                self.settle(number, question, Answer::Failed(ErrorCode::Internal), context);
            }
        }
    }

    fn settle(
        &mut self,
        number: u64,
        question: PendingQuestion,
        answer: Answer,
        context: &mut Context<'_>,
    ) {
        let (subscriptions, questions) = (&mut self.subscriptions, &mut self.questions);
        match question.purpose {
            Purpose::Read(_) => {
                self.reads.handle_answer(number, question, answer, questions, context);
            }
            Purpose::Subscribe { client, begun } => {
                subscriptions.handle_answer(client, begun, question.to, answer, questions, context);
            }
            Purpose::CatchUp => {
                subscriptions.handle_missing(number, question.to, answer, questions, context);
            }
            Purpose::User => {
                subscriptions.handle_user(number, question.to, answer, questions, context)
            }
            Purpose::Reply(request) => context.reply(request, answer.into()),
            Purpose::Heed { request, channel } => {
                self.heeding.handle_gateways(
                    request,
                    question.to.channel,
                    channel,
                    answer,
                    context,
                );
            }
            Purpose::Order { request, order } => {
                self.orders.handle_gateways(request, order, answer, context);
            }
            Purpose::Record(waiter) => {
                self.heeding.handle_record(waiter, answer, subscriptions, questions, context);
            }
            Purpose::Ends(waiter) => self.heeding.handle_ends(waiter, &answer, context),
        }
    }
}
