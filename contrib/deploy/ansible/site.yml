---
# Installs mpreg on all hosts of the group `mpreg`, one after the other:
#
#     make build                       # in a clone of the repository
#     ansible-playbook --inventory inventory.yml site.yml
#
# The first run creates a CA in `ca`, for which this machine needs the command `mpreg`. Give programs ca/ca.pem.
# Run it again to change the configuration, or to install another version.
- name: Nodes of the federation
  hosts: mpreg
  become: true
  serial: 1
  any_errors_fatal: true
  roles:
    - mpreg
