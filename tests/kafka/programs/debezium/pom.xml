<project xmlns="http://maven.apache.org/POM/4.0.0">
  <!-- Debezium's connector for PostgreSQL, a plugin for the Connect worker. -->
  <modelVersion>4.0.0</modelVersion>
  <groupId>quire.tests</groupId>
  <artifactId>debezium</artifactId>
  <version>1</version>
  <dependencies>
    <dependency><groupId>io.debezium</groupId><artifactId>debezium-connector-postgres</artifactId><version>3.7.1.Final</version></dependency>
  </dependencies>
  <build>
    <plugins>
      <plugin><artifactId>maven-dependency-plugin</artifactId><version>3.11.0</version></plugin>
    </plugins>
  </build>
</project>
