//! Handles the control frames: SETTINGS, PING and WINDOW_UPDATE.

use super::receive::{ReceiveResult, enhance_your_calm};
use super::{
    ENABLE_PUSH, HEADER_TABLE_SIZE, Http2ServerConnection, INITIAL_WINDOW_SIZE, MAX_FRAME_SIZE,
};
use crate::error::{ConnectionError, Http2ErrorCode};
use crate::frame::{self, ACK, DEFAULT_MAX_FRAME, FrameHeader, FrameType, MAX_31_BIT};
use crate::keep_alive::TOO_MANY_PINGS;
use crate::streams::InactiveState;

/// The largest valid MAX_FRAME_SIZE.
const MAX_24_BIT: u32 = 0x00ff_ffff;
/// Upper bound on outgoing frames, even if the client accepts more, because a large frame delays
/// other streams.
const SEND_FRAME_MAX: u32 = 64 << 10;

impl Http2ServerConnection {
    pub(super) fn on_settings(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        now_ms: u64,
    ) -> Result<(), ConnectionError> {
        if header.stream != 0 {
            return Err(ConnectionError::protocol("SETTINGS on a stream"));
        }
        if header.has(ACK) {
            return match payload {
                [] => self.count_noop_frame(now_ms),
                _ => Err(ConnectionError::frame_size("SETTINGS ACK with a payload")),
            };
        }

        if !self.budgets.settings.take(now_ms) {
            return Err(enhance_your_calm("too many SETTINGS frames"));
        }
        let settings = frame::settings(payload)
            .map_err(|_| ConnectionError::frame_size("SETTINGS with an invalid length"))?;

        let mut initial_window = None;
        for (identifier, value) in settings {
            match identifier {
                HEADER_TABLE_SIZE => self.encoder.set_table_bytes(value as usize),
                ENABLE_PUSH if value > 1 => {
                    return Err(ConnectionError::protocol("invalid ENABLE_PUSH value"));
                }
                INITIAL_WINDOW_SIZE if value > MAX_31_BIT => return Err(window_too_large()),
                INITIAL_WINDOW_SIZE => initial_window = Some(value),
                MAX_FRAME_SIZE if !(DEFAULT_MAX_FRAME..=MAX_24_BIT).contains(&value) => {
                    return Err(ConnectionError::protocol("MAX_FRAME_SIZE out of range"));
                }
                MAX_FRAME_SIZE => self.peer.max_frame = value.min(SEND_FRAME_MAX),
                _ => {}
            }
        }

        // Update the streams only once: a single frame can repeat the setting thousands of times.
        if let Some(window) = initial_window {
            self.set_initial_window(window)?;
        }

        self.acknowledge_settings();
        self.pump();
        Ok(())
    }

    /// Applies a new INITIAL_WINDOW_SIZE by adjusting every open stream's send window by the
    /// difference.
    fn set_initial_window(&mut self, window: u32) -> Result<(), ConnectionError> {
        let change = i64::from(window) - i64::from(self.peer.initial_window);
        self.peer.initial_window = window;
        let mut waiting = Vec::new();
        for (id, stream) in self.streams.iter_mut() {
            stream.send_window += change;
            if stream.send_window > i64::from(MAX_31_BIT) {
                return Err(window_too_large());
            }
            if !stream.waiting.is_empty() {
                waiting.push(id);
            }
        }
        waiting.into_iter().for_each(|id| self.schedule(id));
        Ok(())
    }

    pub(super) fn on_ping(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        now_ms: u64,
    ) -> Result<(), ConnectionError> {
        if header.stream != 0 {
            return Err(ConnectionError::protocol("PING on a stream"));
        }
        if payload.len() != 8 {
            return Err(ConnectionError::frame_size("PING with an invalid length"));
        }
        if header.has(ACK) {
            return self.count_noop_frame(now_ms);
        }
        if !self.keep_alive.allow_ping(now_ms, self.streams.count() > 0) {
            return Err(enhance_your_calm(TOO_MANY_PINGS));
        }
        frame::write_frame(self.output.buffer(), FrameType::Ping, ACK, 0, payload);
        Ok(())
    }

    pub(super) fn on_window_update<'a>(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        now_ms: u64,
    ) -> ReceiveResult<'a> {
        let increment = frame::number(payload)
            .map_err(|_| ConnectionError::frame_size("WINDOW_UPDATE with an invalid length"))?;
        let increment = i64::from(increment & MAX_31_BIT);

        let id = header.stream;
        if id == 0 {
            return self.grow_connection_window(increment).map(|()| None);
        }

        let Some(stream) = self.streams.get(id) else {
            return match self.streams.inactive_state(id) {
                InactiveState::Idle => {
                    Err(ConnectionError::protocol("WINDOW_UPDATE on an idle stream"))
                }
                InactiveState::Closed | InactiveState::Reset | InactiveState::Forgotten => Ok(None),
            };
        };

        if increment == 0 {
            return self.stream_error(id, Http2ErrorCode::Protocol, now_ms);
        }
        stream.send_window += increment;
        if stream.send_window > i64::from(MAX_31_BIT) {
            return self.stream_error(id, Http2ErrorCode::FlowControl, now_ms);
        }

        self.schedule(id);
        self.pump();
        Ok(None)
    }

    /// Applies a `WINDOW_UPDATE` for the whole connection.
    fn grow_connection_window(&mut self, increment: i64) -> Result<(), ConnectionError> {
        self.send_window += increment;
        if increment == 0 {
            return Err(ConnectionError::protocol("WINDOW_UPDATE with a zero increment"));
        }
        if self.send_window > i64::from(MAX_31_BIT) {
            let reason = "connection window overflow";
            return Err(ConnectionError::new(Http2ErrorCode::FlowControl, reason));
        }

        self.pump();
        Ok(())
    }
}

fn window_too_large() -> ConnectionError {
    ConnectionError::new(Http2ErrorCode::FlowControl, "stream window too large")
}
