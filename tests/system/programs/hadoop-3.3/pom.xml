<project xmlns="http://maven.apache.org/POM/4.0.0">
  <!-- The Hadoop of Spark 3.4 and 3.5, whose S3A runs on version 1 of the AWS SDK. -->
  <modelVersion>4.0.0</modelVersion>
  <groupId>larder</groupId><artifactId>hadoop-3.3-tests</artifactId><version>1</version>
  <dependencies>
    <dependency>
      <groupId>org.apache.hadoop</groupId><artifactId>hadoop-client-runtime</artifactId><version>3.3.4</version>
    </dependency>
    <dependency>
      <groupId>org.apache.hadoop</groupId><artifactId>hadoop-aws</artifactId><version>3.3.4</version>
    </dependency>
    <dependency>
      <!-- S3A needs these two, which Spark carries. -->
      <groupId>org.apache.commons</groupId><artifactId>commons-lang3</artifactId><version>3.12.0</version>
    </dependency>
    <dependency>
      <groupId>org.apache.hadoop.thirdparty</groupId>
      <artifactId>hadoop-shaded-guava</artifactId><version>1.1.1</version>
    </dependency>
    <dependency>
      <!-- The table formats, for Spark 3.5. -->
      <groupId>io.delta</groupId><artifactId>delta-spark_2.12</artifactId>
      <version>3.3.2</version>
      <exclusions><exclusion><groupId>*</groupId><artifactId>*</artifactId></exclusion></exclusions>
    </dependency>
    <dependency>
      <groupId>io.delta</groupId><artifactId>delta-storage</artifactId>
      <version>3.3.2</version>
      <exclusions><exclusion><groupId>*</groupId><artifactId>*</artifactId></exclusion></exclusions>
    </dependency>
    <dependency>
      <groupId>org.apache.iceberg</groupId><artifactId>iceberg-spark-runtime-3.5_2.12</artifactId>
      <version>1.9.2</version>
      <exclusions><exclusion><groupId>*</groupId><artifactId>*</artifactId></exclusion></exclusions>
    </dependency>
  </dependencies>
</project>
