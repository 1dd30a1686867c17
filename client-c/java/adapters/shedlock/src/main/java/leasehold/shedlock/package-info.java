/** Locks for ShedLock. Start at {@link leasehold.shedlock.LeaseholdLockProvider}. */
package leasehold.shedlock;
