<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>

  <groupId>example</groupId>
  <artifactId>relay</artifactId>
  <version>1</version>

  <description>A leader and a hot standby that read, process and write with Kafka's transactions.</description>

  <properties>
    <maven.compiler.release>25</maven.compiler.release>
    <project.build.sourceEncoding>UTF-8</project.build.sourceEncoding>
    <leasehold.version>0.12.0</leasehold.version>
    <kafka.version>4.4.0</kafka.version>
    <maven.test.skip>true</maven.test.skip>
  </properties>

  <dependencies>
    <dependency>
      <groupId>leasehold</groupId>
      <artifactId>leasehold</artifactId>
      <version>${leasehold.version}</version>
    </dependency>
    <!-- Before Kafka, which would otherwise select an older slf4j-api. -->
    <dependency>
      <groupId>org.slf4j</groupId>
      <artifactId>slf4j-simple</artifactId>
      <version>2.0.20</version>
    </dependency>
    <dependency>
      <groupId>org.apache.kafka</groupId>
      <artifactId>kafka-clients</artifactId>
      <version>${kafka.version}</version>
    </dependency>
  </dependencies>

  <build>
    <finalName>relay</finalName>
    <plugins>
      <plugin>
        <artifactId>maven-resources-plugin</artifactId>
        <version>3.5.0</version>
      </plugin>
      <plugin>
        <artifactId>maven-compiler-plugin</artifactId>
        <version>3.16.0</version>
      </plugin>
      <plugin>
        <artifactId>maven-surefire-plugin</artifactId>
        <version>3.7.0</version>
      </plugin>
      <plugin>
        <artifactId>maven-jar-plugin</artifactId>
        <version>3.5.1</version>
        <configuration>
          <archive>
            <manifestEntries>
              <Main-Class>Relay</Main-Class>
              <Enable-Native-Access>ALL-UNNAMED</Enable-Native-Access>
            </manifestEntries>
          </archive>
        </configuration>
      </plugin>
      <plugin>
        <artifactId>maven-shade-plugin</artifactId>
        <version>3.6.2</version>
        <executions>
          <execution>
            <goals>
              <goal>shade</goal>
            </goals>
          </execution>
        </executions>
        <configuration>
          <createDependencyReducedPom>false</createDependencyReducedPom>
        </configuration>
      </plugin>
    </plugins>
  </build>

  <profiles>
    <!-- Runs this example's tests in Leasehold's repository. Your own project can drop it. -->
    <profile>
      <id>test</id>
      <properties>
        <maven.test.skip>false</maven.test.skip>
        <maven.compiler.failOnWarning>true</maven.compiler.failOnWarning>
        <built>${project.basedir}/../../../target</built>
        <output>${built}/java/kafka</output>
        <jar>${built}/java/leasehold.jar</jar>
        <programs>${built}/debug</programs>
      </properties>
      <dependencies>
        <dependency>
          <groupId>leasehold</groupId>
          <artifactId>leasehold</artifactId>
          <version>${leasehold.version}</version>
          <scope>system</scope>
          <systemPath>${jar}</systemPath>
        </dependency>
        <dependency>
          <groupId>org.apache.kafka</groupId>
          <artifactId>kafka_2.13</artifactId>
          <version>${kafka.version}</version>
          <scope>test</scope>
        </dependency>
        <dependency>
          <groupId>org.junit.jupiter</groupId>
          <artifactId>junit-jupiter</artifactId>
          <version>6.1.3</version>
          <scope>test</scope>
        </dependency>
      </dependencies>
      <build>
        <directory>${output}</directory>
        <plugins>
          <plugin>
            <artifactId>maven-compiler-plugin</artifactId>
            <configuration>
              <proc>none</proc>
              <compilerArgs>
                <!-- The other two warn about the jars of dependencies. -->
                <arg>-Xlint:all,-path,-classfile</arg>
              </compilerArgs>
            </configuration>
          </plugin>
          <plugin>
            <artifactId>maven-surefire-plugin</artifactId>
            <configuration>
              <useManifestOnlyJar>false</useManifestOnlyJar>
              <!-- The JVMs that tests start get the same options. -->
              <argLine>
                --enable-native-access=ALL-UNNAMED -Dorg.slf4j.simpleLogger.defaultLogLevel=warn
                -Xmx512m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData
              </argLine>
              <systemPropertyVariables>
                <programs>${programs}</programs>
              </systemPropertyVariables>
            </configuration>
          </plugin>
        </plugins>
      </build>
    </profile>
  </profiles>
</project>
