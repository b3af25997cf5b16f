<project xmlns="http://maven.apache.org/POM/4.0.0">
  <!-- Trino in one process, with its Iceberg connector. -->
  <modelVersion>4.0.0</modelVersion>
  <groupId>larder</groupId><artifactId>trino-tests</artifactId><version>1</version>
  <dependencyManagement>
    <dependencies>
      <dependency>
        <!-- Without it, the versions of Airlift clash. -->
        <groupId>io.trino</groupId><artifactId>trino-root</artifactId><version>476</version>
        <type>pom</type><scope>import</scope>
      </dependency>
    </dependencies>
  </dependencyManagement>
  <dependencies>
    <dependency>
      <groupId>io.trino</groupId><artifactId>trino-testing</artifactId><version>476</version>
    </dependency>
    <dependency>
      <groupId>io.trino</groupId><artifactId>trino-iceberg</artifactId><version>476</version>
    </dependency>
  </dependencies>
</project>
