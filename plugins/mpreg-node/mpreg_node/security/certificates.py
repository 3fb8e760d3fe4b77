"""Loads and reloads a node's TLS certificates, from files or derived from the federation's keys."""

import logging

from mpreg_client.connection.files import Version, version_of
from mpreg_core.errors import ConfigError
from mpreg_core.units import MS_PER_S
from mpreg_node.config.model import NodeConfig, SecuritySection
from mpreg_node.features.probes.health import Certificate
from mpreg_node.security.pem_certificates import Certificates as Certificates
from mpreg_node.security.pem_certificates import check_own

logger = logging.getLogger("mpreg.node")


def certificates_of(config: NodeConfig) -> Certificates | None:
    """Load the configured certificates. Return None without a certificate and a key. Raises `ConfigError`."""
    security, federation, node = config.security, config.federation.name, config.node.id
    version = _version_of(config)  # before the files are read: they may change meanwhile
    if security.tls_enabled:
        files = {key: getattr(security, key) for key in ("cert_file", "key_file", "ca_file")}
        for key, file in files.items():
            if file is None:
                raise ConfigError("expected a path, because tls_enabled is true", where=f"security.{key}")
        made = Certificates(**files, federation=federation, crl_file=security.crl_file)
        check_own(made, config.node.id, config.node.hub_tier, str(security.cert_file), str(security.ca_file))
    elif security.gossip_keys:
        from mpreg_node.security.derived_certificates import (
            certificate_file,  # it loads cryptography, which takes a while
        )

        with certificate_file(security.keys()[0], federation, node) as file:
            made = Certificates(file, file, security.ca_file, federation, security.crl_file)
    else:
        return None
    if keys_behind(security):
        from mpreg_node.security.derived_certificates import authorities_pem

        made.trust(authorities_pem(security.keys()))
    made.version, made.optional = version, security.takes_plain
    made.plain_clients = security.takes_plain_callers or not security.tls_enabled
    return made


def keys_behind(security: SecuritySection) -> tuple[str, ...]:
    """Return the gossip keys from which trusted certificates are derived."""
    return security.gossip_keys if security.tls_optional or not security.tls_enabled else ()


def renew(tls: Certificates, config: NodeConfig) -> None:
    """Reload changed files for new connections. Invalid ones are logged once, and tried again: the cause may pass."""
    security = config.security
    version = _version_of(config)
    is_changed, tls.version = version != tls.version, version
    if not (is_changed or tls.refused):
        return
    try:
        newer = certificates_of(config)
        assert newer is not None, "TLS stays on while a node runs"
        tls.become(newer)
    except ConfigError as error:
        tls.refused = str(error)
        if is_changed:
            text = "the certificate files have changed and were not loaded: %s"
            logger.error(text, error, extra={"event": "CertificateRefused"})
    else:
        text = "new connections use the certificate in %s from now on"
        logger.info(text, security.cert_file or security.ca_file, extra={"event": "CertificateChanged"})


def _version_of(config: NodeConfig) -> Version:
    security = config.security
    return version_of(security.cert_file, security.key_file, security.ca_file, security.crl_file)


def own_certificate(tls: Certificates, now_ms: int) -> Certificate | None:
    """Return the own certificate's state for health checks, or None for a derived one, which never expires."""
    if not tls.ends_ms:
        return None
    ends_s, file = tls.ends_ms / MS_PER_S, ""
    if tls.authority is not None and tls.authority.ends_s <= ends_s:
        file, _, ends_s = tls.authority
    return Certificate((now_ms - tls.begins_ms) / MS_PER_S, ends_s - now_ms / MS_PER_S, tls.refused, file)
