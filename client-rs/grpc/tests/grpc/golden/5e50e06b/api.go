// Every name that the library has gained since a0df6476, with its type.
package main

import "leasehold/leaseholdv1"

var _ bool = new(leaseholdv1.ReleaseRequest).Lost
var _ func() bool = new(leaseholdv1.ReleaseRequest).GetLost
