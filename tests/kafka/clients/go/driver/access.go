package driver

import (
	"crypto/tls"
	"crypto/x509"
)

// Access has librdkafka's security settings.
type Access struct {
	Mechanism   string `json:"sasl.mechanism"`
	User        string `json:"sasl.username"`
	Password    string `json:"sasl.password"`
	Authority   string `json:"ssl.ca.pem"`
	Certificate string `json:"ssl.certificate.pem"`
	Key         string `json:"ssl.key.pem"`
}

// TLS is nil for plain text.
func (a Access) TLS() *tls.Config {
	if a.Authority == "" {
		return nil
	}
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM([]byte(a.Authority))
	if a.Key != "" {
		config.Certificates = []tls.Certificate{Must(tls.X509KeyPair([]byte(a.Certificate), []byte(a.Key)))}
	}
	return config
}
