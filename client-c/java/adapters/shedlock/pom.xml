<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>

  <parent>
    <groupId>leasehold</groupId>
    <artifactId>leasehold-adapters</artifactId>
    <version>0.12.0</version>
  </parent>
  <artifactId>leasehold-shedlock</artifactId>

  <name>Leasehold for ShedLock</name>
  <description>A ShedLock LockProvider that keeps its locks in Leasehold.</description>

  <properties>
    <moduleName>leasehold.shedlock</moduleName>
  </properties>

  <dependencies>
    <dependency>
      <groupId>leasehold</groupId>
      <artifactId>leasehold</artifactId>
      <version>${project.version}</version>
    </dependency>
    <!-- The application's shedlock-spring brings the matching version. -->
    <dependency>
      <groupId>net.javacrumbs.shedlock</groupId>
      <artifactId>shedlock-core</artifactId>
      <version>${shedlock.version}</version>
      <scope>provided</scope>
    </dependency>
  </dependencies>
</project>
