<!-- Names the libraries of a Pulsar broker, in the version of Milvus' Helm chart. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>roost</groupId>
  <artifactId>pulsar-broker</artifactId>
  <version>1</version>
  <properties>
    <pulsar.version>3.0.7</pulsar.version>
  </properties>
  <dependencyManagement>
    <dependencies>
      <!-- Gives each library the version that Pulsar was released with. -->
      <dependency>
        <groupId>org.apache.pulsar</groupId>
        <artifactId>pulsar</artifactId>
        <version>${pulsar.version}</version>
        <type>pom</type>
        <scope>import</scope>
      </dependency>
    </dependencies>
  </dependencyManagement>
  <dependencies>
    <dependency>
      <groupId>org.apache.pulsar</groupId>
      <artifactId>pulsar-broker</artifactId>
      <version>${pulsar.version}</version>
    </dependency>
  </dependencies>
</project>
