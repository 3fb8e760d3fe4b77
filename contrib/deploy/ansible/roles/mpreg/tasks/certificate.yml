---
- name: Note the node's names, because a delegated task has the address of its delegate
  ansible.builtin.set_fact:
    mpreg_hosts_of_node: "{{ (mpreg_certificate_hosts + [mpreg_api_host]) | unique }}"

- name: Create the CA
  ansible.builtin.command:
    cmd: "{{ mpreg_command }} tls ca create --federation {{ mpreg_federation | quote }} --dir {{ mpreg_ca_dir | quote }}"
    creates: "{{ mpreg_ca_dir }}/ca.pem"
  delegate_to: localhost
  become: false
  throttle: 1

- name: Sign the certificate
  ansible.builtin.command:
    cmd: >-
      {{ mpreg_command }} tls cert create --node {{ mpreg_node_id | quote }} --hub-tier {{ mpreg_hub_tier }} --days 3650
      {% for host in mpreg_hosts_of_node %}--host {{ host | quote }} {% endfor %}
      --dir {{ mpreg_ca_dir | quote }} --out {{ (mpreg_ca_dir ~ '/nodes') | quote }}
    creates: "{{ mpreg_ca_dir }}/nodes/{{ mpreg_node_id }}.pem"
  delegate_to: localhost
  become: false
  throttle: 1

- name: Create the directory of the certificate
  ansible.builtin.file:
    path: /etc/mpreg/tls
    state: directory
    owner: mpreg
    group: mpreg
    mode: "0700"

# A running node loads changed files by itself.
- name: Copy the certificate, its key and the CA's certificate
  ansible.builtin.copy:
    src: "{{ mpreg_ca_dir }}/{{ item }}"
    dest: /etc/mpreg/tls/
    owner: mpreg
    group: mpreg
    mode: "0600"
  loop: [ca.pem, "nodes/{{ mpreg_node_id }}.key", "nodes/{{ mpreg_node_id }}.pem"]
  diff: false
