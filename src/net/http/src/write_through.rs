//! Writes through a wrapper to the stream inside it.
//!
//! The wrappers in `authority`, `half_close`, `ping_limit` and `stream` pass written data on unchanged, and some of
//! them take note of it. They implement either `AsyncWrite` or hyper's `Write`. Both are foreign traits with the same
//! methods, so only a macro can implement them for several types.

/// Defines all methods of `AsyncWrite` or of hyper's `Write` except `poll_flush`. The type must hold the wrapped stream
/// in its field `inner`.
///
/// After each write, the type's method `wrote(slices, written_bytes)` gets the data and how many bytes of it the inner
/// stream took.
macro_rules! write_through {
    () => {
        fn poll_write(
            mut self: std::pin::Pin<&mut Self>,
            context: &mut std::task::Context<'_>,
            data: &[u8],
        ) -> std::task::Poll<std::io::Result<usize>> {
            let written_bytes = std::task::ready!(std::pin::Pin::new(&mut self.inner).poll_write(context, data))?;
            self.wrote(&[std::io::IoSlice::new(data)], written_bytes);
            std::task::Poll::Ready(Ok(written_bytes))
        }

        fn poll_write_vectored(
            mut self: std::pin::Pin<&mut Self>,
            context: &mut std::task::Context<'_>,
            slices: &[std::io::IoSlice<'_>],
        ) -> std::task::Poll<std::io::Result<usize>> {
            let inner = std::pin::Pin::new(&mut self.inner);
            let written_bytes = std::task::ready!(inner.poll_write_vectored(context, slices))?;
            self.wrote(slices, written_bytes);
            std::task::Poll::Ready(Ok(written_bytes))
        }

        fn is_write_vectored(&self) -> bool {
            self.inner.is_write_vectored()
        }

        fn poll_shutdown(
            mut self: std::pin::Pin<&mut Self>,
            context: &mut std::task::Context<'_>,
        ) -> std::task::Poll<std::io::Result<()>> {
            std::pin::Pin::new(&mut self.inner).poll_shutdown(context)
        }
    };
}

pub(crate) use write_through;
