use hyper::body::Incoming;

use super::*;

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().start_paused(true).build().unwrap().block_on(future)
}

#[test]
fn read_that_does_not_fit_waits_then_times_out() {
    block_on(async {
        let budget = ResponseBudget::new(10 << 20);
        let first = budget.acquire(6 << 20).await.unwrap();
        assert_eq!(budget.acquire(6 << 20).await.unwrap_err(), Error::TooManyRequests);
        drop(first);
        assert!(budget.acquire(6 << 20).await.is_ok());
    });
}

#[test]
fn response_larger_than_the_budget_takes_all_of_it() {
    block_on(async {
        let budget = ResponseBudget::new(10 << 20);
        let reservation = budget.acquire(1 << 40).await.unwrap();
        assert_eq!(budget.units.available_permits(), 0);
        let reservation = budget.shrink_to(reservation, 1 << 40);
        assert_eq!(budget.units.available_permits(), 0);
        drop(reservation);
        assert_eq!(budget.units.available_permits(), 10 << 10);
    });
}

#[test]
fn smaller_response_releases_the_excess_budget() {
    block_on(async {
        let budget = ResponseBudget::new(10 << 20);
        let reservation = budget.acquire(8 << 20).await.unwrap();
        let reservation = budget.shrink_to(reservation, 2 << 20);
        assert_eq!(budget.units.available_permits(), 8 << 10);
        let other = reservation.clone();
        drop(reservation);
        assert_eq!(budget.units.available_permits(), 8 << 10, "clones share the reservation");
        drop(other);
        assert_eq!(budget.units.available_permits(), 10 << 10);
    });
}

/// A read of the given size, which panics if it is built despite being oversized.
struct SizedRead(usize);

impl LargeRead for SizedRead {
    type Payload = ();

    fn bytes(&self) -> Result<usize, Error> {
        Ok(self.0)
    }

    fn build(&self) -> Result<((), usize), LargeReadError> {
        assert!(self.0 <= RESPONSE_BYTES_MAX);
        Ok(((), self.0))
    }
}

/// A small transaction can ask for the same 60 MB of keys 50 times.
#[test]
fn oversized_response_is_rejected_before_it_is_built() {
    block_on(async {
        let budget = ResponseBudget::new(10 << 20);
        let (_, reservation) = budget.read(SizedRead(RESPONSE_BYTES_MAX)).await.unwrap();
        assert_eq!(budget.units.available_permits(), 0, "the response takes the whole budget");
        drop(reservation);
        let bytes = 50 * (60 << 20);
        let rejected = budget.read(SizedRead(bytes)).await.unwrap_err();
        assert_eq!(rejected, LargeReadError::TooLarge { bytes });
        let status = Status::from(rejected);
        let text = "grpc: trying to send message larger than max (3145728000 vs. 2147483647)";
        assert_eq!((status.code(), status.message()), (tonic::Code::ResourceExhausted, text));
        assert_eq!(budget.units.available_permits(), 10 << 10);
    });
}

/// Only a few large reads run at once, and a read waiting to be measured holds no budget.
#[test]
fn concurrent_large_reads_are_limited() {
    block_on(async {
        let budget = ResponseBudget::new(10 << 20);
        let slots = Arc::clone(&budget.workers)
            .acquire_many_owned(CONCURRENT_READS_MAX as u32)
            .await
            .unwrap();
        let rejected = budget.read(SizedRead(1 << 20)).await.unwrap_err();
        assert_eq!(rejected, LargeReadError::Failed(Error::TooManyRequests));
        assert_eq!(budget.units.available_permits(), 10 << 10);
        drop(slots);
        assert!(budget.read(SizedRead(1 << 20)).await.is_ok());
    });
}

/// If the reservation were released when the connection takes the response, a client that reads
/// nothing could hold that memory uncounted.
#[test]
fn response_is_chunked_and_holds_its_budget_until_dropped() {
    block_on(async {
        let budget = ResponseBudget::new(10 << 20);
        let reservation = budget.acquire(1 << 20).await.unwrap();
        let reservation = budget.shrink_to(reservation, 1 << 20);
        let bytes: Vec<u8> = (0..1_000_000_u32).map(|at| at.to_le_bytes()[1]).collect();
        let full = http_body_util::Full::new(Bytes::from(bytes.clone()));
        let mut response = Response::new(Body::new(full));
        response.extensions_mut().insert(reservation);
        let mut body = pace(response).into_body();
        let mut seen = Vec::new();
        while let Some(frame) = std::future::poll_fn(|c| Pin::new(&mut body).poll_frame(c)).await {
            let data = frame.unwrap().into_data().unwrap();
            assert!(data.len() <= CHUNK_BYTES);
            assert_eq!(budget.units.available_permits(), 9 << 10);
            seen.extend_from_slice(&data);
        }
        assert_eq!(seen, bytes);
        drop(body);
        assert_eq!(budget.units.available_permits(), 10 << 10);
    });
}

fn paced(budget: &ResponseBudget, permit: OwnedSemaphorePermit, bytes: usize) -> Body {
    let full = http_body_util::Full::new(Bytes::from(vec![7; bytes]));
    let mut response = Response::new(Body::new(full));
    response.extensions_mut().insert(budget.shrink_to(permit, bytes));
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
        let budget = ResponseBudget::new(10 << 20);
        let mut stalled = paced(&budget, budget.acquire(6 << 20).await.unwrap(), 6 << 20);
        assert_eq!(take(&mut stalled).await.unwrap().unwrap(), CHUNK_BYTES);
        tokio::time::sleep(100 * STALL_MAX).await;
        assert_eq!(budget.units.available_permits(), 4 << 10, "no other read is waiting");
        let started = Instant::now();
        let other = budget.acquire(6 << 20).await.unwrap();
        assert_eq!(started.elapsed(), STALL_MAX, "the timeout starts when a read waits");
        let status = take(&mut stalled).await.unwrap().unwrap_err();
        assert_eq!(status.code(), tonic::Code::ResourceExhausted);
        assert_eq!(budget.units.available_permits(), 4 << 10, "the budget is released only once");
        drop((stalled, other));
        assert_eq!(budget.units.available_permits(), 10 << 10);
        assert!(budget.sending.0.lock().iter().all(|answer| answer.strong_count() == 0));
    });
}

#[test]
fn slowly_read_response_is_not_aborted() {
    block_on(async {
        let budget = ResponseBudget::new(10 << 20);
        let mut slow = paced(&budget, budget.acquire(6 << 20).await.unwrap(), 6 << 20);
        let mut waits = pin!(budget.acquire(6 << 20));
        let mut pieces = 0;
        let rejected = loop {
            tokio::select! {
                entered = &mut waits => break entered.unwrap_err(),
                () = tokio::time::sleep(STALL_MAX - STALL_POLL) => {
                    assert_eq!(take(&mut slow).await.unwrap().unwrap(), CHUNK_BYTES);
                    pieces += 1;
                }
            }
        };
        assert_eq!((rejected, pieces), (Error::TooManyRequests, 1));
        assert!(take(&mut slow).await.unwrap().is_ok());
    });
}

/// The time spent building a response does not count as a client stall.
#[test]
fn response_being_built_is_not_aborted() {
    block_on(async {
        let budget = ResponseBudget::new(10 << 20);
        let made = budget.acquire(6 << 20).await.unwrap();
        assert_eq!(budget.acquire(6 << 20).await.unwrap_err(), Error::TooManyRequests);
        let mut body = paced(&budget, made, 6 << 20);
        assert!(take(&mut body).await.unwrap().is_ok());
    });
}

/// An aborted response resets its stream with a code that gRPC reports as `ResourceExhausted`. The
/// connection stays open.
#[test]
fn aborted_response_resets_its_stream() {
    block_on(async {
        const BYTES: usize = 2 << 20;
        let budget = Arc::new(ResponseBudget::new(BYTES));
        let (near, far) = tokio::io::duplex(1 << 20);
        let serving = Arc::clone(&budget);
        let service = hyper::service::service_fn(move |_: http::Request<Incoming>| {
            let budget = Arc::clone(&serving);
            async move {
                let permit = budget.acquire(BYTES).await.unwrap();
                Ok::<_, !>(Response::new(paced(&budget, permit, BYTES)))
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
        let (stalled, _) = client.send_request(get(), true).unwrap();
        let mut stalled = stalled.await.unwrap().into_body();
        let (other, _) = client.send_request(get(), true).unwrap();
        assert_eq!(other.await.unwrap().status(), 200, "the second request got the budget");
        let reset = loop {
            match stalled.data().await.expect("the stream ends with a reset") {
                Ok(data) => stalled.flow_control().release_capacity(data.len()).unwrap(),
                Err(error) => break error,
            }
        };
        assert_eq!(reset.reason(), Some(h2::Reason::ENHANCE_YOUR_CALM));
    });
}

#[test]
fn budget_grows_at_once_and_shrinks_as_reservations_end() {
    let budget = ResponseBudget::new(2 << 20);
    budget.resize(8 << 20);
    let permit = budget.try_acquire(6 << 20).unwrap();

    budget.resize(1 << 20);
    assert_eq!([budget.used_bytes(), budget.max_bytes()], [6 << 20, 6 << 20]);

    drop(permit);
    budget.resize(1 << 20);
    assert_eq!([budget.used_bytes(), budget.max_bytes()], [0, 1 << 20]);
}
