/** The Java client of Leasehold, a distributed lock service. Start at {@link leasehold.Client}. */
module leasehold {
    exports leasehold;
    exports leasehold.testing;
}
