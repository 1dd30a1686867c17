<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>

  <parent>
    <groupId>leasehold</groupId>
    <artifactId>leasehold-adapters</artifactId>
    <version>0.12.0</version>
  </parent>
  <artifactId>leasehold-spring-integration</artifactId>

  <name>Leasehold for Spring Integration</name>
  <description>A LockRegistry and a leader initiator that keep their locks in Leasehold.</description>

  <properties>
    <moduleName>leasehold.spring</moduleName>
  </properties>

  <dependencies>
    <dependency>
      <groupId>leasehold</groupId>
      <artifactId>leasehold</artifactId>
      <version>${project.version}</version>
    </dependency>
    <dependency>
      <groupId>org.springframework.integration</groupId>
      <artifactId>spring-integration-core</artifactId>
      <version>${spring-integration.version}</version>
    </dependency>
  </dependencies>
</project>
