/** Support for testing your own code against a real node. */
package leasehold.testing;
