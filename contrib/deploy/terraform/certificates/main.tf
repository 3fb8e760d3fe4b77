# A CA for the federation `planet`, and a certificate for each node. All last ten years.
terraform {
  required_providers {
    tls = {
      source  = "hashicorp/tls"
      version = "~> 4.0"
    }
  }
}

variable "nodes" {
  description = "The tier and the address of each node, by its id."
  type        = map(object({ tier = string, address = string }))
}

locals {
  hours = 10 * 365 * 24
}

resource "tls_private_key" "ca" {
  algorithm   = "ECDSA"
  ecdsa_curve = "P256"
}

resource "tls_self_signed_cert" "ca" {
  private_key_pem       = tls_private_key.ca.private_key_pem
  is_ca_certificate     = true
  validity_period_hours = local.hours
  allowed_uses          = ["cert_signing", "crl_signing"]
  subject {
    common_name = "planet"
  }
}

resource "tls_private_key" "node" {
  for_each    = var.nodes
  algorithm   = "ECDSA"
  ecdsa_curve = "P256"
}

resource "tls_cert_request" "node" {
  for_each        = var.nodes
  private_key_pem = tls_private_key.node[each.key].private_key_pem
  uris            = ["spiffe://planet/node/${each.key}/${each.value.tier}"]
  dns_names       = [each.key, "localhost"]
  ip_addresses    = [each.value.address]
  subject {
    common_name = each.key
  }
}

resource "tls_locally_signed_cert" "node" {
  for_each              = var.nodes
  cert_request_pem      = tls_cert_request.node[each.key].cert_request_pem
  ca_private_key_pem    = tls_private_key.ca.private_key_pem
  ca_cert_pem           = tls_self_signed_cert.ca.cert_pem
  validity_period_hours = local.hours
  allowed_uses          = ["digital_signature", "server_auth", "client_auth"]
}

output "ca" {
  value = tls_self_signed_cert.ca.cert_pem
}

output "nodes" {
  description = "The variable `tls` of the module `node`, by the node's id."
  sensitive   = true
  value = { for id in keys(var.nodes) : id => {
    ca   = tls_self_signed_cert.ca.cert_pem
    cert = tls_locally_signed_cert.node[id].cert_pem
    key  = tls_private_key.node[id].private_key_pem
  } }
}
