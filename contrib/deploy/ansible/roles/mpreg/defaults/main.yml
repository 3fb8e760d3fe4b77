---
# The id of the node. It is the name of the host by default.
mpreg_node_id: "{{ inventory_hostname }}"
# global, regional, local or cluster.
mpreg_hub_tier: local
# The id of the parent hub. Empty for a global hub.
mpreg_parent_hub: ""
mpreg_region: default
mpreg_federation: planet
# The ids and addresses of other hubs.
mpreg_peers: {}
# Further settings. They are merged key by key into those of vars/main.yml; a list replaces a list.
mpreg_settings: {}
# The directory with the wheels from `make build`.
mpreg_packages: "{{ playbook_dir }}/../../../dist"
# The host's Python for /opt/mpreg, 3.14 or newer. An environment of an older one is replaced.
mpreg_python: python3
# The directory of the federation's CA on this machine. The first run creates it. Keep it, and keep it secret.
mpreg_ca_dir: "{{ playbook_dir }}/ca"
# The command line on this machine, which signs the certificates.
mpreg_command: mpreg
# The names and addresses by which callers of HTTPS reach the node, beside its id and localhost.
mpreg_certificate_hosts: ["{{ ansible_host | default(inventory_hostname) }}"]
