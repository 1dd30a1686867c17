package leasehold.adapters;

import java.io.IOException;
import leasehold.Client;
import leasehold.shedlock.JobLock;
import leasehold.shedlock.LeaseholdLockProvider;
import leasehold.spring.LeaseholdLeaderInitiator;
import leasehold.spring.LeaseholdLockRegistry;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.spring.annotation.EnableSchedulerLock;
import net.javacrumbs.shedlock.spring.annotation.SchedulerLock;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;
import org.springframework.context.event.EventListener;
import org.springframework.integration.leader.DefaultCandidate;
import org.springframework.integration.leader.event.AbstractLeaderEvent;
import org.springframework.integration.leader.event.OnGrantedEvent;
import org.springframework.integration.support.leader.LockRegistryLeaderInitiator;
import org.springframework.scheduling.annotation.EnableScheduling;
import org.springframework.scheduling.annotation.Scheduled;

/** Has a scheduled job, and stands in one election under each initiator. Prints what happens. */
@SpringBootApplication
@EnableScheduling
@EnableSchedulerLock(defaultLockAtMostFor = "1h")
public class Application {
    static final String PREFIX = "application/";
    static final int TICK_SECONDS = 3;

    public static void main(String[] args) throws IOException {
        SpringApplication.run(Application.class, args);
        System.in.read(); // Returns when the test's JVM has ended in any way.
        System.exit(1);
    }

    @Bean
    LockProvider lockProvider() throws InterruptedException {
        return new LeaseholdLockProvider(Client.builder(), PREFIX);
    }

    @Bean
    LeaseholdLockRegistry lockRegistry() throws InterruptedException {
        return new LeaseholdLockRegistry(Client.builder(), PREFIX);
    }

    @Bean
    LeaseholdLeaderInitiator ours(LeaseholdLockRegistry registry) {
        return new LeaseholdLeaderInitiator(registry, new DefaultCandidate(null, "ours"));
    }

    @Bean
    LockRegistryLeaderInitiator springs(LeaseholdLockRegistry registry) {
        return new LockRegistryLeaderInitiator(registry, new DefaultCandidate(null, "springs"));
    }

    @Scheduled(cron = "${lateness}/" + TICK_SECONDS + " * * * * *")
    @SchedulerLock(name = "report", lockAtLeastFor = "1500ms")
    public void report() {
        JobLock.current().check();
        System.out.println("> tick " + System.currentTimeMillis() / 1000 / TICK_SECONDS);
    }

    @EventListener
    public void print(AbstractLeaderEvent event) {
        String change = event instanceof OnGrantedEvent ? "granted" : "revoked";
        System.out.println("> " + event.getRole() + " " + change);
    }
}
