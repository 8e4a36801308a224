//! tonic's protobuf codec with smaller initial buffers.
//!
//! An idle stream keeps its buffers, and a member can have many idle streams. tonic allocates 8 KiB
//! per direction, although most messages on such streams are under 100 bytes. The buffers grow on
//! demand.

use std::marker::PhantomData;

use prost::Message;
use tonic::codec::{BufferSettings, Codec as TonicCodec};
use tonic_prost::ProstCodec;

/// Initial capacity of an encode or decode buffer.
const BUFFER_BYTES: usize = 256;
/// Encoded bytes to batch before yielding them to the transport. Matches tonic's default.
const YIELD_BYTES: usize = 32 << 10;

/// A protobuf codec that encodes `T` and decodes `U`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Codec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for Codec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T, U> TonicCodec for Codec<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = <ProstCodec<T, U> as TonicCodec>::Encoder;
    type Decoder = <ProstCodec<T, U> as TonicCodec>::Decoder;

    fn encoder(&mut self) -> Self::Encoder {
        ProstCodec::<T, U>::raw_encoder(BufferSettings::new(BUFFER_BYTES, YIELD_BYTES))
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstCodec::<T, U>::raw_decoder(BufferSettings::new(BUFFER_BYTES, YIELD_BYTES))
    }
}
