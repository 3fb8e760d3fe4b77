# Three hubs of one region at Hetzner Cloud. The local hubs are below the regional hub, and all three of them vote.
#
#   export HCLOUD_TOKEN=...
#   terraform init && terraform apply -var ssh_key=NAME -var package=git+URL-OF-MPREG
#
# The state of Terraform has the secrets and the CA of the federation. So keep the state where only operators can read it.
# Give programs the output of `terraform output -raw ca` as MPREG_CA_FILE.
terraform {
  required_version = ">= 1.5"
  required_providers {
    hcloud = {
      source  = "hetznercloud/hcloud"
      version = "~> 1.45"
    }
    random = {
      source  = "hashicorp/random"
      version = "~> 3.6"
    }
  }
}

variable "ssh_key" {
  description = "The name of your SSH key at Hetzner."
  type        = string
}

variable "location" {
  description = "Where the machines are. It is also the region of the hubs."
  type        = string
  default     = "nbg1"
}

variable "package" {
  description = "What pip installs: the git URL of mpreg (git+https://...), or the URLs of its wheels."
  type        = string
}

locals {
  top = "regional-hub-${var.location}"
  hubs = {
    (local.top)                   = { tier = "regional", address = "10.0.1.11" }
    "local-hub-${var.location}-1" = { tier = "local", address = "10.0.1.12" }
    "local-hub-${var.location}-2" = { tier = "local", address = "10.0.1.13" }
  }
}

resource "random_bytes" "secret" {
  for_each = toset(["GOSSIP_KEY", "JWT_SECRET_KEY"])
  length   = 32
}

module "certificates" {
  source = "./certificates"
  nodes  = local.hubs
}

module "node" {
  source   = "./node"
  for_each = local.hubs

  id      = each.key
  tier    = each.value.tier
  region  = var.location
  address = each.value.address
  parent  = each.key == local.top ? {} : { (local.top) = local.hubs[local.top].address }
  package = var.package
  secrets = { for name, made in random_bytes.secret : name => made.base64 }
  tls     = module.certificates.nodes[each.key]
}

resource "hcloud_network" "hubs" {
  name     = "mpreg-${var.location}"
  ip_range = "10.0.0.0/16"
}

resource "hcloud_network_subnet" "hubs" {
  network_id   = hcloud_network.hubs.id
  type         = "cloud"
  network_zone = "eu-central"
  ip_range     = "10.0.1.0/24"
}

# From the internet, only SSH. The hubs listen on the private network alone.
resource "hcloud_firewall" "hubs" {
  name = "mpreg-${var.location}"
  rule {
    direction  = "in"
    protocol   = "tcp"
    port       = "22"
    source_ips = ["0.0.0.0/0", "::/0"]
  }
}

resource "hcloud_server" "hub" {
  for_each = local.hubs

  name         = each.key
  image        = "ubuntu-26.04"
  server_type  = "cx23"
  location     = var.location
  ssh_keys     = [var.ssh_key]
  firewall_ids = [hcloud_firewall.hubs.id]
  user_data    = module.node[each.key].user_data

  network {
    network_id = hcloud_network.hubs.id
    ip         = each.value.address
  }
  depends_on = [hcloud_network_subnet.hubs]

  lifecycle {
    ignore_changes = [image, user_data] # else a new version replaces all machines at once; see mpreg rolling-update
  }
}

output "hubs" {
  description = "The public address of each hub, for SSH."
  value       = { for name, server in hcloud_server.hub : name => server.ipv4_address }
}

output "ca" {
  description = "The certificate of the federation's CA."
  value       = module.certificates.ca
}
