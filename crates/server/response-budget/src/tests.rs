use hyper::body::Incoming;

use super::*;

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().start_paused(true).build().unwrap().block_on(future)
}

#[test]
fn read_that_does_not_fit_waits_then_times_out() {
    block_on(async {
        let room = ResponseBudget::new(10 << 20);
        let first = room.enter(6 << 20).await.unwrap();
        assert_eq!(room.enter(6 << 20).await.unwrap_err(), Error::TooManyRequests);
        drop(first);
        assert!(room.enter(6 << 20).await.is_ok());
    });
}

#[test]
fn response_larger_than_the_budget_takes_all_of_it() {
    block_on(async {
        let room = ResponseBudget::new(10 << 20);
        let held = room.enter(1 << 40).await.unwrap();
        assert_eq!(room.units.available_permits(), 0);
        let held = room.settle(held, 1 << 40);
        assert_eq!(room.units.available_permits(), 0);
        drop(held);
        assert_eq!(room.units.available_permits(), 10 << 10);
    });
}

#[test]
fn smaller_response_releases_the_excess_budget() {
    block_on(async {
        let room = ResponseBudget::new(10 << 20);
        let held = room.enter(8 << 20).await.unwrap();
        let held = room.settle(held, 2 << 20);
        assert_eq!(room.units.available_permits(), 8 << 10);
        let other = held.clone();
        drop(held);
        assert_eq!(room.units.available_permits(), 8 << 10, "clones share the reservation");
        drop(other);
        assert_eq!(room.units.available_permits(), 10 << 10);
    });
}

/// A read of the given size, which panics if it is built despite being oversized.
struct Long(usize);

impl LargeRead for Long {
    type Answer = ();

    fn bytes(&self) -> Result<usize, Error> {
        Ok(self.0)
    }

    fn make(&self) -> Result<((), usize), Error> {
        assert!(self.0 <= ANSWER_BYTES_MAX);
        Ok(((), self.0))
    }
}

/// A read-only transaction with 25 ranges of 60 MB needs 3.9 GB to encode, which would crash a
/// member with less memory.
#[test]
fn oversized_response_is_rejected_before_it_is_built() {
    block_on(async {
        let room = ResponseBudget::new(10 << 20);
        let (_, held) = room.read(Long(ANSWER_BYTES_MAX)).await.unwrap();
        assert_eq!(room.units.available_permits(), 0, "the response takes the whole budget");
        drop(held);
        let bytes = 25 * (60 << 20);
        let refused = room.read(Long(bytes)).await.unwrap_err();
        assert_eq!(refused, Unanswered::TooLong { bytes });
        let status = Status::from(refused);
        let text = "grpc: trying to send message larger than max (1572864000 vs. 536870912)";
        assert_eq!((status.code(), status.message()), (tonic::Code::ResourceExhausted, text));
        assert_eq!(room.units.available_permits(), 10 << 10);
    });
}

/// Only a few large reads run at once, and a read waiting to be measured holds no budget.
#[test]
fn concurrent_large_reads_are_limited() {
    block_on(async {
        let room = ResponseBudget::new(10 << 20);
        let turns = Arc::clone(&room.reading).acquire_many_owned(READING_MAX as u32).await.unwrap();
        let refused = room.read(Long(1 << 20)).await.unwrap_err();
        assert_eq!(refused, Unanswered::Failed(Error::TooManyRequests));
        assert_eq!(room.units.available_permits(), 10 << 10);
        drop(turns);
        assert!(room.read(Long(1 << 20)).await.is_ok());
    });
}

/// If the reservation were released when the connection takes the response, a client that reads
/// nothing could hold that memory uncounted.
#[test]
fn response_is_chunked_and_holds_its_budget_until_dropped() {
    block_on(async {
        let room = ResponseBudget::new(10 << 20);
        let held = room.enter(1 << 20).await.unwrap();
        let held = room.settle(held, 1 << 20);
        let bytes: Vec<u8> = (0..1_000_000_u32).map(|at| at.to_le_bytes()[1]).collect();
        let full = http_body_util::Full::new(Bytes::from(bytes.clone()));
        let mut response = Response::new(Body::new(full));
        response.extensions_mut().insert(held);
        let mut body = pace(response).into_body();
        let mut seen = Vec::new();
        while let Some(frame) = std::future::poll_fn(|c| Pin::new(&mut body).poll_frame(c)).await {
            let data = frame.unwrap().into_data().unwrap();
            assert!(data.len() <= PIECE_BYTES);
            assert_eq!(room.units.available_permits(), 9 << 10);
            seen.extend_from_slice(&data);
        }
        assert_eq!(seen, bytes);
        drop(body);
        assert_eq!(room.units.available_permits(), 10 << 10);
    });
}

fn paced(room: &ResponseBudget, permit: OwnedSemaphorePermit, bytes: usize) -> Body {
    let full = http_body_util::Full::new(Bytes::from(vec![7; bytes]));
    let mut response = Response::new(Body::new(full));
    response.extensions_mut().insert(room.settle(permit, bytes));
    pace(response).into_body()
}

async fn take(body: &mut Body) -> Option<Result<usize, Status>> {
    let frame = std::future::poll_fn(|c| Pin::new(&mut *body).poll_frame(c)).await?;
    Some(frame.map(|frame| frame.into_data().unwrap().len()))
}

/// A few clients that stop reading in the middle of large responses must not hold the whole budget
/// forever.
#[test]
fn stalled_response_is_aborted_when_others_wait() {
    block_on(async {
        let room = ResponseBudget::new(10 << 20);
        let mut frozen = paced(&room, room.enter(6 << 20).await.unwrap(), 6 << 20);
        assert_eq!(take(&mut frozen).await.unwrap().unwrap(), PIECE_BYTES);
        tokio::time::sleep(100 * STALL_MAX).await;
        assert_eq!(room.units.available_permits(), 4 << 10, "no other read is waiting");
        let began = Instant::now();
        let other = room.enter(6 << 20).await.unwrap();
        assert_eq!(began.elapsed(), STALL_MAX, "the timeout starts when a read waits");
        let status = take(&mut frozen).await.unwrap().unwrap_err();
        assert_eq!(status.code(), tonic::Code::ResourceExhausted);
        assert_eq!(room.units.available_permits(), 4 << 10, "the budget is released only once");
        drop((frozen, other));
        assert_eq!(room.units.available_permits(), 10 << 10);
        assert!(room.leaving.lock().iter().all(|answer| answer.strong_count() == 0));
    });
}

#[test]
fn slowly_read_response_is_not_aborted() {
    block_on(async {
        let room = ResponseBudget::new(10 << 20);
        let mut slow = paced(&room, room.enter(6 << 20).await.unwrap(), 6 << 20);
        let mut waits = pin!(room.enter(6 << 20));
        let mut pieces = 0;
        let refused = loop {
            tokio::select! {
                entered = &mut waits => break entered.unwrap_err(),
                () = tokio::time::sleep(STALL_MAX - STALL_POLL) => {
                    assert_eq!(take(&mut slow).await.unwrap().unwrap(), PIECE_BYTES);
                    pieces += 1;
                }
            }
        };
        assert_eq!((refused, pieces), (Error::TooManyRequests, 1));
        assert!(take(&mut slow).await.unwrap().is_ok());
    });
}

/// The time spent building a response does not count as a client stall.
#[test]
fn response_being_built_is_not_aborted() {
    block_on(async {
        let room = ResponseBudget::new(10 << 20);
        let made = room.enter(6 << 20).await.unwrap();
        assert_eq!(room.enter(6 << 20).await.unwrap_err(), Error::TooManyRequests);
        let mut body = paced(&room, made, 6 << 20);
        assert!(take(&mut body).await.unwrap().is_ok());
    });
}

/// An aborted response resets its stream with a code that gRPC reports as `ResourceExhausted`. The
/// connection stays open.
#[test]
fn aborted_response_resets_its_stream() {
    block_on(async {
        const BYTES: usize = 2 << 20;
        let room = Arc::new(ResponseBudget::new(BYTES));
        let (near, far) = tokio::io::duplex(1 << 20);
        let serving = Arc::clone(&room);
        let service = hyper::service::service_fn(move |_: http::Request<Incoming>| {
            let room = Arc::clone(&serving);
            async move {
                let permit = room.enter(BYTES).await.unwrap();
                Ok::<_, std::convert::Infallible>(Response::new(paced(&room, permit, BYTES)))
            }
        });
        let executor = hyper_util::rt::TokioExecutor::new();
        let server = hyper::server::conn::http2::Builder::new(executor);
        let io = hyper_util::rt::TokioIo::new(far);
        tokio::spawn(server.serve_connection(io, service));
        let (client, connection) = h2::client::handshake(near).await.unwrap();
        tokio::spawn(connection);
        let mut client = client.ready().await.unwrap();
        let get = || http::Request::get("http://h/").body(()).unwrap();
        let (frozen, _) = client.send_request(get(), true).unwrap();
        let mut frozen = frozen.await.unwrap().into_body();
        let (other, _) = client.send_request(get(), true).unwrap();
        assert_eq!(other.await.unwrap().status(), 200, "the second request got the budget");
        let reset = loop {
            match frozen.data().await.expect("the stream ends with a reset") {
                Ok(data) => frozen.flow_control().release_capacity(data.len()).unwrap(),
                Err(error) => break error,
            }
        };
        assert_eq!(reset.reason(), Some(h2::Reason::ENHANCE_YOUR_CALM));
    });
}
