/**
 * Locks and leader elections for Spring Integration. Start at {@link
 * leasehold.spring.LeaseholdLockRegistry}.
 */
package leasehold.spring;
