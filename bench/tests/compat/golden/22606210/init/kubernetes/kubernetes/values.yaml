# Written by leaseholdd, which overwrites any change.
members: 3
firstStartUntil: 7258118400
