"""Translates librdkafka's security settings into the arguments of kafka-python and aiokafka."""
import ssl
import tempfile

ARGUMENTS = {
    "security.protocol": "security_protocol",
    "sasl.mechanism": "sasl_mechanism",
    "sasl.username": "sasl_plain_username",
    "sasl.password": "sasl_plain_password",
}


def security(access):
    arguments = {argument: access[name] for name, argument in ARGUMENTS.items() if name in access}
    if "ssl.ca.pem" in access:
        arguments["ssl_context"] = ssl.create_default_context(cadata=access["ssl.ca.pem"])
        arguments["ssl_context"].verify_flags |= ssl.VERIFY_X509_STRICT  # the default since Python 3.13
    if "ssl.key.pem" in access:
        with tempfile.NamedTemporaryFile(buffering=0) as file:
            file.write((access["ssl.key.pem"] + access["ssl.certificate.pem"]).encode())
            arguments["ssl_context"].load_cert_chain(file.name)
    return arguments
