//! Tests of the simulated network's byte streams: order, cut links, resets, dead processes, hang-ups and long turns.

use std::net::Ipv4Addr;

use quorate_runtime::io::{AsyncReadExt, AsyncWriteExt};
use quorate_tls::HANDSHAKE_LIMIT;

use super::meter::MeteredListener;
use super::*;
use crate::{World, in_world};

fn address(machine: u8) -> Address {
    Address::Tcp(SocketAddr::new(ip(machine), 2379))
}

fn ip(machine: u8) -> IpAddr {
    Ipv4Addr::new(10, 0, 0, machine).into()
}

/// Connects two machines. Returns the stream of the opener and that of the accepter.
async fn pair(world: &World) -> (BoxStream, BoxStream) {
    world.net.add_machine(1, "one", ip(1));
    world.net.add_machine(2, "two", ip(2));
    let mut listener = world.net.listen(2, address(2), ListenOptions::default()).unwrap();
    let opener = Arc::clone(&world.net).connect(1, address(2)).await.unwrap();
    let accepted = listener.accept().await.unwrap().into_stream().unwrap();
    (opener, accepted)
}

#[test]
fn bytes_arrive_in_order_and_later_than_sent_whatever_the_portions() {
    in_world(1, |world| async move {
        let (mut left, mut right) = pair(&world).await;
        world.net.tune(|knobs| {
            knobs.partial_percent = 50;
            knobs.loss_per_million = 50_000;
        });
        let sent: Vec<u8> = (0..100_000_u32).map(|at| (at * 7) as u8).collect();
        let expected = sent.clone();
        let before = clock::now();
        let write = async move {
            left.write_all(&sent).await.unwrap();
            left.shutdown().await.unwrap();
            left
        };
        let read = async move {
            let mut received = Vec::new();
            right.read_to_end(&mut received).await.unwrap();
            received
        };
        let (_left, received) = quorate_runtime::join!(write, read);
        assert!(received == expected);
        assert!(clock::now().since(before) >= Duration::from_micros(50));
        assert!(world.net.counters().deliveries > 1);
    });
}

/// Opens another connection from machine 1 to `listener`.
async fn call(world: &World, listener: &mut Box<dyn Listener>) -> (BoxStream, BoxStream) {
    let opener = Arc::clone(&world.net).connect(1, address(2)).await.unwrap();
    (opener, listener.accept().await.unwrap().into_stream().unwrap())
}

#[test]
fn a_server_hangs_up_if_it_ends_a_connection_that_its_caller_holds_and_goes_on_serving() {
    in_world(1, |world| async move {
        world.net.add_machine(1, "one", ip(1));
        world.net.add_machine(2, "two", ip(2));
        let mut listener = world.net.listen(2, address(2), ListenOptions::default()).unwrap();
        let hang_ups = || world.net.conduct().hang_ups.len();
        let (opener, accepted) = call(&world, &mut listener).await;
        drop(opener);
        drop(accepted);
        assert_eq!(hang_ups(), 0, "the caller had gone");
        let (_opener, accepted) = call(&world, &mut listener).await;
        assert!(world.net.reset_one(1));
        drop(accepted);
        assert_eq!(hang_ups(), 0, "the network had broken it");
        let (_opener, accepted) = call(&world, &mut listener).await;
        drop(accepted);
        assert_eq!(hang_ups(), 1);
        let (_opener, accepted) = call(&world, &mut listener).await;
        world.net.clock_leapt(2);
        drop(accepted);
        assert_eq!(hang_ups(), 1, "the time for its handshake may have passed");
        let (_opener, accepted) = call(&world, &mut listener).await;
        clock::sleep(HANDSHAKE_LIMIT).await;
        world.net.clock_leapt(2);
        drop(accepted);
        assert_eq!(hang_ups(), 2, "a limit that ends with the leap had passed before");
        let (_opener, accepted) = call(&world, &mut listener).await;
        drop(listener);
        drop(accepted);
        assert_eq!(hang_ups(), 2, "the server has closed all connections");
    });
}

#[test]
fn a_turn_that_reads_too_many_bytes_is_noted_and_many_short_turns_are_not() {
    in_world(1, |world| async move {
        world.net.add_machine(1, "one", ip(1));
        world.net.add_machine(2, "two", ip(2));
        let listener = world.net.listen(2, address(2), ListenOptions::default()).unwrap();
        let mut listener: Box<dyn Listener> = Box::new(MeteredListener::new(&world.net, 2, listener));
        let (mut left, mut right) = call(&world, &mut listener).await;
        left.write_all(&[7; 200_000]).await.unwrap();
        clock::sleep(Duration::from_secs(1)).await;
        let mut buffer = [0; 8192];
        for _ in 0..10 {
            assert!(right.read(&mut buffer).await.unwrap() > 0);
            quorate_runtime::spawn::yield_once().await;
        }
        assert!(world.net.conduct().long_turns.is_empty());
        for _ in 0..12 {
            assert!(right.read(&mut buffer).await.unwrap() > 0);
        }
        assert!(!world.net.conduct().long_turns.is_empty());
    });
}

#[test]
fn a_cut_link_delays_one_direction_until_it_is_healed() {
    in_world(2, |world| async move {
        let (mut left, mut right) = pair(&world).await;
        world.net.cut(1, 2);
        left.write_all(b"late").await.unwrap();
        right.write_all(b"soon").await.unwrap();
        let mut bytes = [0; 4];
        left.read_exact(&mut bytes).await.unwrap();
        assert_eq!(&bytes, b"soon");
        let cut_at = clock::now();
        let heal = async {
            clock::sleep(Duration::from_secs(2)).await;
            world.net.heal(1, 2);
        };
        let read = async {
            let mut bytes = [0; 4];
            right.read_exact(&mut bytes).await.unwrap();
            assert_eq!(&bytes, b"late");
            clock::now()
        };
        let ((), arrived) = quorate_runtime::join!(heal, read);
        assert!(arrived.since(cut_at) >= Duration::from_secs(2));
    });
}

#[test]
fn a_death_behind_a_cut_link_is_noticed_after_the_healing_without_busy_polling() {
    for seed in 0..4 {
        in_world(seed, |world| async move {
            let (mut left, mut right) = pair(&world).await;
            world.net.cut(2, 1);
            right.write_all(b"last words").await.unwrap();
            world.net.process_died(2);
            let (died_at, mut polls) = (clock::now(), 0);
            let mut bytes = Vec::new();
            let read = async {
                let mut reading = std::pin::pin!(left.read_to_end(&mut bytes));
                let result = std::future::poll_fn(|context| {
                    polls += 1;
                    reading.as_mut().poll(context)
                });
                (result.await, clock::now())
            };
            let heal = async {
                clock::sleep(Duration::from_secs(2)).await;
                world.net.heal(2, 1);
            };
            let ((result, heard), ()) = quorate_runtime::join!(read, heal);
            assert!(heard.since(died_at) >= Duration::from_secs(2));
            assert!(matches!(&result, Ok(10)) || result.unwrap_err().kind() == io::ErrorKind::ConnectionReset);
            assert!(polls < 30, "{polls} times");
        });
    }
}

#[test]
fn a_reset_breaks_both_ends_in_the_middle() {
    in_world(3, |world| async move {
        let (mut left, mut right) = pair(&world).await;
        left.write_all(b"never read").await.unwrap();
        assert!(world.net.reset_one(2));
        assert_eq!(right.read_u8().await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
        assert_eq!(left.write_all(b"x").await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
    });
}

#[test]
fn a_killed_process_is_noticed_and_a_machine_without_power_is_not() {
    in_world(4, |world| async move {
        let (mut left, right) = pair(&world).await;
        world.net.process_died(2);
        drop(right);
        let mut bytes = Vec::new();
        let result = left.read_to_end(&mut bytes).await;
        assert!(matches!(&result, Ok(0)) || result.unwrap_err().kind() == io::ErrorKind::ConnectionReset);

        let mut listener = world.net.listen(2, address(2), ListenOptions::default()).unwrap();
        let mut left = Arc::clone(&world.net).connect(1, address(2)).await.unwrap();
        let right = listener.accept().await.unwrap().into_stream().unwrap();
        world.net.power_failed(2);
        drop(right);
        drop(listener);
        left.write_all(b"is anybody there?").await.unwrap();
        let reading = quorate_runtime::select! {
            biased;
            result = left.read_u8() => Some(result),
            () = clock::sleep(Duration::from_secs(60)) => None,
        };
        assert!(reading.is_none(), "half-open: nothing is heard");
        world.net.power_returned(2);
        assert_eq!(left.read_u8().await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);

        // A process that only reads learns of the restart by TCP's keepalive.
        let mut listener = world.net.listen(2, address(2), ListenOptions::default()).unwrap();
        let mut left = Arc::clone(&world.net).connect(1, address(2)).await.unwrap();
        let right = listener.accept().await.unwrap().into_stream().unwrap();
        world.net.power_failed(2);
        drop((right, listener));
        world.net.power_returned(2);
        let since = clock::now();
        assert_eq!(left.read_u8().await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
        assert!(clock::now().since(since) <= Duration::from_secs(5));
    });
}

#[test]
fn connecting_is_refused_without_a_listener_and_times_out_without_power() {
    in_world(5, |world| async move {
        world.net.add_machine(1, "one", ip(1));
        world.net.add_machine(2, "two", ip(2));
        let refused = Arc::clone(&world.net).connect(1, address(2)).await;
        assert_eq!(refused.err().unwrap().kind(), io::ErrorKind::ConnectionRefused);
        world.net.power_failed(2);
        let silent = Arc::clone(&world.net).connect(1, address(2)).await;
        assert_eq!(silent.err().unwrap().kind(), io::ErrorKind::TimedOut);
        assert_eq!(world.net.lookup("two").unwrap(), vec![ip(2)]);
        assert_eq!(world.net.lookup("three").unwrap_err().kind(), io::ErrorKind::NotFound);
    });
}

#[test]
fn an_address_has_one_listener_and_is_free_when_it_is_dropped() {
    in_world(6, |world| async move {
        world.net.add_machine(1, "one", ip(1));
        let listen = || world.net.listen(1, address(1), ListenOptions::default());
        let first = listen().unwrap();
        assert_eq!(listen().err().unwrap().kind(), io::ErrorKind::AddrInUse);
        drop(first);
        listen().unwrap();
        let any = Address::Tcp(SocketAddr::new(ip(1), 0));
        let listener = world.net.listen(1, any.clone(), ListenOptions::default()).unwrap();
        assert_ne!(listener.local_address(), any);
    });
}
