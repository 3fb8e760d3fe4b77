# What cloud-init does on a new machine with apt: it installs mpreg, and starts one node as a systemd unit.
# The system's Python must be 3.14 or newer. This module needs no provider. So it also serves machines elsewhere.
variable "id" {
  type = string
}

variable "tier" {
  type = string
}

variable "region" {
  type = string
}

variable "address" {
  description = "Where the node listens. The machine must have this address."
  type        = string
}

variable "parent" {
  description = "The parent hub, as id and address. Empty for the highest hub."
  type        = map(string)
  default     = {}
}

variable "package" {
  type    = string
  default = "mpreg"
}

variable "secrets" {
  description = "GOSSIP_KEY and JWT_SECRET_KEY."
  type        = map(string)
  sensitive   = true
}

variable "tls" {
  description = "The CA's certificate, and the node's certificate and key, as PEM. The module `certificates` makes them."
  type        = object({ ca = string, cert = string, key = string })
  sensitive   = true
}

locals {
  configuration = {
    node       = { data_dir = "/var/lib/mpreg" }
    federation = { name = "planet", peers = var.parent }
    security = {
      gossip_keys    = ["$${GOSSIP_KEY}"]
      tls_enabled    = true
      cert_file      = "/etc/mpreg/tls/node.pem"
      key_file       = "/etc/mpreg/tls/node.key"
      ca_file        = "/etc/mpreg/tls/ca.pem"
      authentication = { method = "jwt", secret_key = "$${JWT_SECRET_KEY}" }
    }
  }
  environment = {
    MPREG_HUB_TIER             = var.tier
    MPREG_REGION               = var.region
    MPREG_PARENT_HUB           = join("", keys(var.parent))
    MPREG_NETWORK__LISTEN_HOST = var.address
  }
  files = {
    "/etc/mpreg/production.yaml"         = yamlencode(local.configuration)
    "/etc/mpreg/${var.id}.env"           = join("", [for name, value in local.environment : "${name}=${value}\n"])
    "/etc/mpreg/secrets"                 = join("", [for name, value in var.secrets : "${name}=${value}\n"])
    "/etc/mpreg/tls/ca.pem"              = var.tls.ca
    "/etc/mpreg/tls/node.pem"            = var.tls.cert
    "/etc/mpreg/tls/node.key"            = var.tls.key
    "/etc/systemd/system/mpreg@.service" = file("${path.module}/../../systemd/mpreg@.service")
  }
}

output "user_data" {
  sensitive = true
  value = "#cloud-config\n${yamlencode({
    package_update = true
    packages       = ["git", "python3-venv"]
    users          = ["default", { name = "mpreg", system = true, shell = "/usr/sbin/nologin" }]
    write_files = [for path, content in local.files : {
      path        = path
      content     = content
      permissions = contains(["/etc/mpreg/secrets", "/etc/mpreg/tls/node.key"], path) ? "0600" : "0644"
    }]
    runcmd = [
      "chown -R mpreg /etc/mpreg/tls",
      "python3 -m venv /opt/mpreg",
      "/opt/mpreg/bin/pip install ${var.package}",
      "systemctl enable --now mpreg@${var.id}",
    ]
  })}"
}
