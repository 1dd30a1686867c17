#!/usr/bin/perl
# Stands in for a user's service in the recipes. It listens on port 8080, finds its watchdog and its sockets
# by the rules of libsystemd, and hangs once /tmp/hang exists.
use strict;
use warnings;
use IO::Socket::INET;
use IO::Socket::UNIX;

my $has_watchdog = $ENV{WATCHDOG_USEC} && ($ENV{WATCHDOG_PID} // $$) == $$;
my $has_socket = ($ENV{LISTEN_PID} // 0) == $$ && -S '/proc/self/fd/3';
my $port = IO::Socket::INET->new(LocalPort => 8080, Listen => 128, ReuseAddr => 1) or die $@;
my $manager = $has_watchdog && IO::Socket::UNIX->new(Peer => $ENV{NOTIFY_SOCKET}, Type => SOCK_DGRAM);
$| = 1;
print 'I lead', $has_watchdog ? ' with a watchdog' : '', $has_socket ? ' and a socket' : '', "\n";
until (-e '/tmp/hang') {
    $manager->send('WATCHDOG=1') if $manager;
    sleep 1;
}
close $port;
sleep;
