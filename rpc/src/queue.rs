//! Queue with limited length whose reader takes all waiting items at once.
//!
//! Many callers write single messages to the queue. A stream reads them, and sends each batch in one frame. While the
//! connection is busy, more messages wait and share the next frame. The queue has no task of its own, which would cost
//! an extra wakeup.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures_util::Stream;
use parking_lot::Mutex;

struct State<T> {
    items: VecDeque<T>,
    waker: Option<Waker>,
    senders: usize,
    receiver_alive: bool,
}

impl<T> State<T> {
    fn add(&mut self, item: T, capacity: usize) -> Result<(), PushError<T>> {
        if !self.receiver_alive {
            return Err(PushError::Closed(item));
        }
        if self.items.len() >= capacity {
            return Err(PushError::Full(item));
        }
        self.items.push_back(item);
        Ok(())
    }
}

struct Shared<T> {
    state: Mutex<State<T>>,
    capacity: usize,
}

/// Error of a push. It returns the item.
#[derive(Debug, PartialEq, Eq)]
pub enum PushError<T> {
    /// The queue has `capacity` items.
    Full(T),
    /// The reader was dropped.
    Closed(T),
}

/// The end for writing. Clones write to the same queue.
pub struct Sender<T>(Arc<Shared<T>>);

/// The end for reading: a stream of batches, oldest items first.
pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
    max_chunk: usize,
}

/// Creates a queue for up to `capacity` items. The reader gets up to `max_chunk` items at once.
pub fn coalescing<T>(capacity: usize, max_chunk: usize) -> (Sender<T>, Receiver<T>) {
    let state = State { items: VecDeque::new(), waker: None, senders: 1, receiver_alive: true };
    let shared = Arc::new(Shared { state: Mutex::new(state), capacity });
    (Sender(Arc::clone(&shared)), Receiver { shared, max_chunk: max_chunk.max(1) })
}

/// Splits items into frames, in order. The weights of a frame's items add up to `limit` at most, but an item with a
/// larger weight gets a frame of its own.
pub fn cut<T>(items: Vec<T>, limit: usize, weight: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    let (mut frames, mut last, mut total) = (Vec::new(), Vec::with_capacity(items.len()), 0);
    for item in items {
        let weight = weight(&item);
        if total > 0 && total + weight > limit {
            frames.push(std::mem::take(&mut last));
            total = 0;
        }
        total += weight;
        last.push(item);
    }
    frames.push(last);
    frames
}

impl<T> Sender<T> {
    /// Adds an item without waiting.
    pub fn push(&self, item: T) -> Result<(), PushError<T>> {
        let waker = {
            let mut state = self.0.state.lock();
            state.add(item, self.0.capacity)?;
            state.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
        Ok(())
    }

    /// Adds an item, but does not wake the reader. The reader gets the item together with the next one, or after
    /// [`wake_reader`](Self::wake_reader).
    pub fn push_silently(&self, item: T) -> Result<(), PushError<T>> {
        self.0.state.lock().add(item, self.0.capacity)
    }

    /// Wakes the reader if it waits.
    pub fn wake_reader(&self) {
        let waker = self.0.state.lock().waker.take();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Returns the number of waiting items.
    pub fn len(&self) -> usize {
        self.0.state.lock().items.len()
    }

    /// Returns whether no item waits.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns whether the reader was dropped.
    pub fn is_closed(&self) -> bool {
        !self.0.state.lock().receiver_alive
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.state.lock().senders += 1;
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let waker = {
            let mut state = self.0.state.lock();
            state.senders -= 1;
            if state.senders == 0 { state.waker.take() } else { None }
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl<T> Stream for Receiver<T> {
    type Item = Vec<T>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Vec<T>>> {
        let mut state = self.shared.state.lock();
        if state.items.is_empty() {
            if state.senders == 0 {
                return Poll::Ready(None);
            }
            state.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let count = state.items.len().min(self.max_chunk);
        Poll::Ready(Some(state.items.drain(..count).collect()))
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        state.receiver_alive = false;
        let dropped = std::mem::take(&mut state.items);
        drop(state);
        drop(dropped);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::StreamExt as _;

    #[tokio::test]
    async fn waiting_items_are_read_together_and_in_order() {
        let (sender, mut receiver) = coalescing(10, 3);
        for item in 0..5 {
            sender.push(item).unwrap();
        }
        assert_eq!(receiver.next().await, Some(vec![0, 1, 2]));
        assert_eq!(receiver.next().await, Some(vec![3, 4]));
        drop(sender);
        assert_eq!(receiver.next().await, None);
    }

    #[tokio::test]
    async fn a_silent_item_is_read_with_the_next_one_or_after_a_wake() {
        let (sender, mut receiver) = coalescing(4, 4);
        let reader = tokio::spawn(async move { (receiver.next().await, receiver.next().await) });
        tokio::task::yield_now().await;
        sender.push_silently(1).unwrap();
        tokio::task::yield_now().await;
        sender.push(2).unwrap();
        tokio::task::yield_now().await;
        sender.push_silently(3).unwrap();
        sender.wake_reader();
        assert_eq!(reader.await.unwrap(), (Some(vec![1, 2]), Some(vec![3])));
    }

    #[test]
    fn items_are_split_into_frames_by_weight() {
        let cut = |items: &[usize]| cut(items.to_vec(), 10, |item| *item);
        assert_eq!(cut(&[4, 6, 1, 30, 0, 9]), [vec![4, 6], vec![1], vec![30], vec![0, 9]].map(|frame| frame.to_vec()));
        assert_eq!(cut(&[3]), [[3]]);
    }

    #[tokio::test]
    async fn a_full_or_closed_queue_gives_the_item_back() {
        let (sender, receiver) = coalescing(1, 1);
        sender.push('a').unwrap();
        assert_eq!(sender.push('b'), Err(PushError::Full('b')));
        drop(receiver);
        assert_eq!(sender.push('c'), Err(PushError::Closed('c')));
        assert!(sender.is_closed());
    }

    #[tokio::test]
    async fn a_waiting_reader_is_woken_by_push_and_by_the_last_sender() {
        let (sender, mut receiver) = coalescing(4, 4);
        let second = sender.clone();
        let reader = tokio::spawn(async move { (receiver.next().await, receiver.next().await) });
        tokio::task::yield_now().await;
        sender.push(7).unwrap();
        tokio::task::yield_now().await;
        drop(sender);
        drop(second);
        assert_eq!(reader.await.unwrap(), (Some(vec![7]), None));
    }
}
