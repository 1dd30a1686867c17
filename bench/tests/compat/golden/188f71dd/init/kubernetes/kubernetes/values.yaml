# Written by leaseholdd, which overwrites any change.
members: 3
