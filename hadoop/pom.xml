<!-- SPDX-License-Identifier: Apache-2.0 -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>io.larder</groupId>
  <artifactId>larder-hadoop</artifactId>
  <version>0.6.0</version>
  <description>A Hadoop file system that reads and writes through Larder</description>
  <licenses><license><name>Apache-2.0</name></license></licenses>

  <properties>
    <!-- The oldest supported release, so that the compiler rejects newer APIs. -->
    <hadoop.version>3.3.4</hadoop.version>
    <!-- The jar runs in the JVM of Hadoop or Spark, which may be Java 8. -->
    <maven.compiler.release>8</maven.compiler.release>
    <maven.compiler.testRelease>25</maven.compiler.testRelease>
    <project.build.sourceEncoding>UTF-8</project.build.sourceEncoding>
    <project.build.outputTimestamp>2026-01-01T00:00:00Z</project.build.outputTimestamp>
  </properties>

  <dependencies>
    <dependency>
      <groupId>org.apache.hadoop</groupId><artifactId>hadoop-client-api</artifactId>
      <version>${hadoop.version}</version><scope>provided</scope>
    </dependency>
    <dependency>
      <groupId>org.apache.hadoop</groupId><artifactId>hadoop-client-runtime</artifactId>
      <version>${hadoop.version}</version><scope>provided</scope>
    </dependency>
    <dependency>
      <!-- S3A is loaded by name, so the build does without the SDK's bundle. -->
      <groupId>org.apache.hadoop</groupId><artifactId>hadoop-aws</artifactId>
      <version>${hadoop.version}</version><scope>provided</scope>
      <exclusions><exclusion><groupId>*</groupId><artifactId>*</artifactId></exclusion></exclusions>
    </dependency>
    <dependency>
      <!-- The request hooks of the two SDKs that S3A runs on. -->
      <groupId>com.amazonaws</groupId><artifactId>aws-java-sdk-core</artifactId>
      <version>1.12.262</version><scope>provided</scope>
      <exclusions><exclusion><groupId>*</groupId><artifactId>*</artifactId></exclusion></exclusions>
    </dependency>
    <dependency>
      <groupId>software.amazon.awssdk</groupId><artifactId>sdk-core</artifactId>
      <version>2.23.19</version><scope>provided</scope>
    </dependency>
    <dependency>
      <groupId>org.junit.jupiter</groupId><artifactId>junit-jupiter</artifactId>
      <version>6.1.3</version><scope>test</scope>
    </dependency>
  </dependencies>

  <build>
    <finalName>larder-hadoop</finalName>
    <plugins>
      <plugin><artifactId>maven-resources-plugin</artifactId><version>3.5.0</version></plugin>
      <plugin><artifactId>maven-jar-plugin</artifactId><version>3.5.1</version></plugin>
      <plugin>
        <artifactId>maven-compiler-plugin</artifactId><version>3.16.0</version>
        <configuration>
          <!-- Newer JDKs warn about release 8 under "options". -->
          <compilerArgs><arg>-Xlint:all,-options</arg><arg>-Werror</arg></compilerArgs>
          <proc>none</proc>
        </configuration>
      </plugin>
      <plugin>
        <artifactId>maven-surefire-plugin</artifactId><version>3.7.0</version>
        <configuration>
          <argLine>-XX:TieredStopAtLevel=1 -XX:+UseSerialGC</argLine>
          <!-- The oldest Hadoop does not run on Java 25, so the tests run on the latest. -->
          <classpathDependencyExcludes>
            <exclude>org.apache.hadoop:hadoop-client-api</exclude>
            <exclude>org.apache.hadoop:hadoop-client-runtime</exclude>
          </classpathDependencyExcludes>
          <additionalClasspathDependencies>
            <dependency>
              <groupId>org.apache.hadoop</groupId><artifactId>hadoop-client-runtime</artifactId>
              <version>3.5.0</version>
            </dependency>
          </additionalClasspathDependencies>
        </configuration>
      </plugin>
      <plugin>
        <artifactId>maven-checkstyle-plugin</artifactId><version>3.6.0</version>
        <configuration>
          <configLocation>checkstyle.xml</configLocation>
          <includeTestSourceDirectory>true</includeTestSourceDirectory>
        </configuration>
        <executions><execution><goals><goal>check</goal></goals></execution></executions>
      </plugin>
    </plugins>
  </build>
</project>
