//! Replies that wait for all nodes. The standalone port looks like one server, so the counts of
//! PUBLISH and PUBSUB cover the cluster there.

use engine::{ProtocolContext, Ticket};

use super::Active;
use crate::command::pubsub::ReplyForm;
use crate::resp::Writer;
use crate::server::connection::{Connection, State};
use crate::slots::Route;
use crate::state::pubsub::{Message, PubSub, SURVEY_POLL_INTERVAL, SURVEY_TIMEOUT_MS};

#[derive(Debug)]
pub(super) struct PendingSurvey {
    id: u64,
    ticket: Ticket,
    form: ReplyForm,
}

impl PendingSurvey {
    pub(super) fn cancel(&self, pubsub: &PubSub) {
        pubsub.cancel_survey(self.id);
    }
}

impl Connection {
    pub(super) fn start_survey(
        &mut self,
        active: &mut Active,
        request: Message<'_>,
        form: ReplyForm,
        context: &mut ProtocolContext<'_>,
    ) {
        let id = self.server.pubsub().survey(request, context.waker());
        active.surveys.push_back(PendingSurvey { id, ticket: self.ticket(), form });
        self.push(0, Route::default(), 0, false, State::Outstanding);
        if active.surveys.len() == 1 {
            self.poll_surveys(active, context);
            self.flush(context);
        }
    }

    /// Turns the oldest surveys into replies, as far as they are complete.
    pub(super) fn poll_surveys(&mut self, active: &mut Active, context: &mut ProtocolContext<'_>) {
        while let Some(survey) = active.surveys.front() {
            let place = self.place_of(survey.ticket);
            let pending = &mut self.queue[place];
            let trace = pending.trace;
            let is_overdue = trace.age_ms(context) >= SURVEY_TIMEOUT_MS;
            let Some(tally) = self.server.pubsub().poll_survey(survey.id, is_overdue) else {
                return context.wake_after(SURVEY_POLL_INTERVAL);
            };
            let mut reply = Vec::new();
            survey.form.write(&tally, &mut Writer::new(&mut reply, pending.version));
            self.waiting_bytes += reply.len();
            pending.state = State::Written(reply);
            self.record_latency(&trace, context);
            active.surveys.pop_front();
        }
    }
}
