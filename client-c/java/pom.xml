<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>

  <groupId>leasehold</groupId>
  <artifactId>leasehold</artifactId>
  <version>0.12.0</version>
  <packaging>jar</packaging>

  <name>Leasehold</name>
  <description>Client of Leasehold, a distributed lock service. Needs Linux and Java 25 or newer.</description>

  <licenses>
    <license>
      <name>MIT</name>
    </license>
    <license>
      <name>Apache-2.0</name>
    </license>
  </licenses>

  <properties>
    <maven.compiler.release>25</maven.compiler.release>
    <project.build.sourceEncoding>UTF-8</project.build.sourceEncoding>
    <!-- The time of all files in a jar, so that equal builds are equal files. -->
    <project.build.outputTimestamp>2000-01-01T00:00:00Z</project.build.outputTimestamp>

    <root>${project.basedir}/../..</root>
    <output>${root}/target/java/build</output>
    <!-- What Cargo has built: the C library for the jar, and the programs for the tests. -->
    <library>${root}/target/debug/libleasehold_c.so</library>
    <programs>${root}/target/debug</programs>
    <!-- A further file for META-INF. -->
    <notices>none</notices>
    <cc>cc</cc>
    <cflags>-O2</cflags>
  </properties>

  <dependencies>
    <dependency>
      <groupId>org.junit.jupiter</groupId>
      <artifactId>junit-jupiter</artifactId>
      <version>6.1.3</version>
      <scope>test</scope>
    </dependency>
  </dependencies>

  <build>
    <directory>${output}</directory>
    <resources>
      <resource>
        <directory>${root}</directory>
        <targetPath>META-INF</targetPath>
        <includes>
          <include>LICENSE-APACHE</include>
          <include>LICENSE-MIT</include>
        </includes>
      </resource>
    </resources>

    <plugins>
      <plugin>
        <artifactId>maven-resources-plugin</artifactId>
        <version>3.5.0</version>
      </plugin>
      <plugin>
        <artifactId>maven-compiler-plugin</artifactId>
        <version>3.16.0</version>
        <configuration>
          <parameters>true</parameters>
        </configuration>
        <executions>
          <execution>
            <id>default-testCompile</id>
            <configuration>
              <useModulePath>false</useModulePath>
              <compileSourceRoots>
                <compileSourceRoot>${project.build.testSourceDirectory}</compileSourceRoot>
                <compileSourceRoot>${project.basedir}/examples</compileSourceRoot>
              </compileSourceRoots>
            </configuration>
          </execution>
        </executions>
      </plugin>
      <plugin>
        <artifactId>maven-antrun-plugin</artifactId>
        <version>3.2.0</version>
        <executions>
          <execution>
            <id>native</id>
            <phase>process-classes</phase>
            <goals>
              <goal>run</goal>
            </goals>
            <configuration>
              <target>
                <exec executable="uname" outputproperty="machine" failonerror="true">
                  <arg value="-m"/>
                </exec>
                <property name="native" value="${project.build.outputDirectory}/leasehold/native/linux-${machine}"/>
                <copy file="${library}" tofile="${native}/libleasehold.so" overwrite="true"/>
                <copy file="${notices}" todir="${project.build.outputDirectory}/META-INF"
                      failonerror="false" quiet="true"/>
                <!-- Without libc, the shim demands no version of glibc, and uses the JVM's.
                     Debian's cross compilers know C23 only as C2x. -->
                <exec executable="${cc}" dir="${project.basedir}" failonerror="true">
                  <arg line="${cflags} -std=gnu2x -shared -fPIC -nostdlib -s -Wl,-z,noexecstack"/>
                  <arg value="-I../include"/>
                  <arg value="-I${java.home}/include"/>
                  <arg value="-I${java.home}/include/linux"/>
                  <arg value="src/main/c/shim.c"/>
                  <arg value="-o${native}/libleasehold_jni.so"/>
                </exec>
              </target>
            </configuration>
          </execution>
        </executions>
      </plugin>
      <plugin>
        <artifactId>maven-jar-plugin</artifactId>
        <version>3.5.1</version>
      </plugin>
      <plugin>
        <artifactId>maven-install-plugin</artifactId>
        <version>3.2.0</version>
      </plugin>

      <!-- All tests need the jar and a node, so they run in `mvn verify`. -->
      <plugin>
        <artifactId>maven-surefire-plugin</artifactId>
        <version>3.7.0</version>
        <executions>
          <execution>
            <id>default-test</id>
            <phase>none</phase>
          </execution>
        </executions>
      </plugin>
      <plugin>
        <artifactId>maven-shade-plugin</artifactId>
        <version>3.6.2</version>
        <executions>
          <execution>
            <id>relocate-for-tests</id>
            <phase>pre-integration-test</phase>
            <goals>
              <goal>shade</goal>
            </goals>
            <configuration>
              <outputFile>${project.build.directory}/relocated.jar</outputFile>
              <relocations>
                <relocation>
                  <pattern>leasehold</pattern>
                  <shadedPattern>shaded.leasehold</shadedPattern>
                </relocation>
              </relocations>
            </configuration>
          </execution>
        </executions>
      </plugin>
      <plugin>
        <artifactId>maven-failsafe-plugin</artifactId>
        <version>3.7.0</version>
        <executions>
          <execution>
            <goals>
              <goal>integration-test</goal>
              <goal>verify</goal>
            </goals>
          </execution>
        </executions>
        <configuration>
          <includes>
            <include>**/*Test.java</include>
          </includes>
          <failIfNoTests>true</failIfNoTests>
          <useModulePath>false</useModulePath>
          <useManifestOnlyJar>false</useManifestOnlyJar>
          <!-- The JVMs that tests start get the same options. -->
          <argLine>
            -Xcheck:jni -XX:+DisplayVMOutputToStderr --enable-native-access=ALL-UNNAMED
            -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData
            -Djdk.virtualThreadScheduler.parallelism=2
          </argLine>
          <environmentVariables>
            <LEASEHOLDD>${programs}/leaseholdd</LEASEHOLDD>
          </environmentVariables>
          <systemPropertyVariables>
            <cli>${programs}/leasehold</cli>
            <jar>${project.build.directory}/${project.build.finalName}.jar</jar>
            <relocated>${project.build.directory}/relocated.jar</relocated>
            <testClasses>${project.build.testOutputDirectory}</testClasses>
            <version>${project.version}</version>
            <junit.jupiter.execution.timeout.default>120 s</junit.jupiter.execution.timeout.default>
            <junit.jupiter.execution.timeout.thread.mode.default>SEPARATE_THREAD</junit.jupiter.execution.timeout.thread.mode.default>
            <junit.jupiter.execution.parallel.enabled>true</junit.jupiter.execution.parallel.enabled>
            <junit.jupiter.execution.parallel.config.strategy>fixed</junit.jupiter.execution.parallel.config.strategy>
            <junit.jupiter.execution.parallel.config.fixed.parallelism>4</junit.jupiter.execution.parallel.config.fixed.parallelism>
          </systemPropertyVariables>
        </configuration>
      </plugin>
    </plugins>
  </build>

  <profiles>
    <profile>
      <id>lint</id>
      <properties>
        <cflags>-O2 -Wall -Wextra -Wconversion -Wno-unused-parameter -Werror</cflags>
      </properties>
      <build>
        <plugins>
          <plugin>
            <artifactId>maven-compiler-plugin</artifactId>
            <configuration>
              <failOnWarning>true</failOnWarning>
              <compilerArgs>
                <arg>-Xlint:all</arg>
                <arg>-Xdoclint:all/protected</arg>
                <arg>-Xdoclint/package:leasehold,leasehold.*</arg>
              </compilerArgs>
            </configuration>
          </plugin>
        </plugins>
      </build>
    </profile>

    <profile>
      <id>dist</id>
      <build>
        <plugins>
          <plugin>
            <artifactId>maven-resources-plugin</artifactId>
            <executions>
              <execution>
                <id>licences-for-javadoc</id>
                <phase>prepare-package</phase>
                <goals>
                  <goal>resources</goal>
                </goals>
                <configuration>
                  <outputDirectory>${project.build.directory}/reports/apidocs</outputDirectory>
                </configuration>
              </execution>
            </executions>
          </plugin>
          <plugin>
            <artifactId>maven-source-plugin</artifactId>
            <version>3.5.0</version>
            <executions>
              <execution>
                <goals>
                  <goal>jar-no-fork</goal>
                </goals>
              </execution>
            </executions>
          </plugin>
          <plugin>
            <artifactId>maven-javadoc-plugin</artifactId>
            <version>3.12.0</version>
            <executions>
              <execution>
                <goals>
                  <goal>jar</goal>
                </goals>
              </execution>
            </executions>
            <configuration>
              <locale>en</locale>
              <doclint>none</doclint>
              <bottom>Leasehold ${project.version}</bottom>
              <!-- The fonts would add 4 MB. -->
              <additionalOptions>--no-fonts</additionalOptions>
            </configuration>
          </plugin>
        </plugins>
      </build>
    </profile>
  </profiles>
</project>
