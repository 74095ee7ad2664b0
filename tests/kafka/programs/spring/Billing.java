package billing;

import java.lang.reflect.Proxy;
import java.util.Collection;
import java.util.Map;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Lazy;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.config.TopicBuilder;
import org.springframework.kafka.core.KafkaAdmin;
import org.springframework.kafka.core.KafkaTemplate;

/** The job of invoicing.py in Spring Kafka. Arguments: brokers, and the replicas, partitions and retention.ms of `invoices`. */
@SpringBootApplication
public class Billing {
    private static String[] arguments;

    @Lazy @Autowired private KafkaTemplate<String, String> template;

    public static void main(String[] given) {
        arguments = given;
        SpringApplication.run(
                Billing.class,
                "--spring.kafka.bootstrap-servers=" + arguments[0],
                "--spring.kafka.consumer.auto-offset-reset=earliest",
                "--logging.level.org.apache.kafka=warn");
    }

    @KafkaListener(topics = "orders", groupId = "billing", concurrency = "2")
    void bill(ConsumerRecord<String, String> order) {
        template.send("invoices", order.key(), "invoice for " + order.value()).join();
    }

    @Bean
    NewTopic invoices() {
        return TopicBuilder.name("invoices")
                .replicas(Integer.parseInt(arguments[1]))
                .partitions(Integer.parseInt(arguments[2]))
                .config("retention.ms", arguments[3])
                .config("cleanup.policy", "delete,compact")
                .config("min.cleanable.dirty.ratio", "0.0")
                .build();
    }

    /** The admin of `spring.kafka.admin.modify-topic-configs=true`, which also prints each setting that it alters. */
    @Bean
    KafkaAdmin admin() {
        var admin = new KafkaAdmin(Map.of("bootstrap.servers", arguments[0])) {
            @Override
            protected Admin createAdmin() {
                return printingChanges(super.createAdmin());
            }
        };
        admin.setModifyTopicConfigs(true);
        admin.setFatalIfBrokerNotAvailable(true);
        return admin;
    }

    private static Admin printingChanges(Admin admin) {
        return (Admin) Proxy.newProxyInstance(Admin.class.getClassLoader(), new Class<?>[] {Admin.class}, (proxy, method, given) -> {
            if (method.getName().equals("incrementalAlterConfigs")) {
                for (var changes : ((Map<?, ?>) given[0]).values()) {
                    for (var change : (Collection<?>) changes) {
                        System.out.println("altered: " + ((AlterConfigOp) change).configEntry().name());
                    }
                }
            }
            return method.invoke(admin, given);
        });
    }
}
