//! How messages of gRPC become bytes: as the library has it, with smaller buffers.
//!
//! A stream keeps its buffers while it waits, and a member has very many that wait. The library's
//! take 8 KiB each way; most messages of such streams have fewer than 100 bytes. Buffers grow as
//! needed.

use std::marker::PhantomData;

use prost::Message;
use tonic::codec::{BufferSettings, Codec as TonicCodec};
use tonic_prost::ProstCodec;

/// Bytes of an empty buffer.
const BUFFER_BYTES: usize = 256;
/// Bytes of encoded messages that leave together, as in the library.
const YIELD_BYTES: usize = 32 << 10;

/// A codec for messages to encode and messages to decode.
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
