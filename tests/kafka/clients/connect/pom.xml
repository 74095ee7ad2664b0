<project xmlns="http://maven.apache.org/POM/4.0.0">
  <!-- A Connect worker and the file connectors, which run only on a worker of their own version. -->
  <modelVersion>4.0.0</modelVersion>
  <groupId>quire.tests</groupId>
  <artifactId>connect</artifactId>
  <version>1</version>
  <properties><kafka>4.3.1</kafka></properties>
  <dependencies>
    <dependency><groupId>org.slf4j</groupId><artifactId>slf4j-simple</artifactId><version>1.7.36</version></dependency>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>connect-runtime</artifactId><version>${kafka}</version></dependency>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>connect-file</artifactId><version>${kafka}</version></dependency>
  </dependencies>
  <build>
    <plugins>
      <plugin><artifactId>maven-dependency-plugin</artifactId><version>3.11.0</version></plugin>
    </plugins>
  </build>
</project>
