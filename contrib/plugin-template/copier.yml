# copier copy --trust gh:OWNER/mpreg/contrib/plugin-template DIR, or the path of this folder.
# Written by `python contrib/tools/plugin_template.py`; do not edit.
_subdirectory: "{{ family }}"
_templates_suffix: .jinja
name:
  type: str
  help: The strategy's name, as configuration will say it (lower case, digits, _)
  validator: "{% if not (name | regex_search('^[a-z][a-z0-9_]{0,30}$')) %}lower case, digits, _{% endif %}"
family:
  type: str
  choices: [failure_detector, gossip, routing, balancer, gateway_route]
source:
  type: str
  help: Where tox gets mpreg, as git+https://... or file:///...
package:
  type: str
  when: false
  default: "mpreg_{{ name }}"
dist:
  type: str
  when: false
  default: "mpreg-{{ name | replace('_', '-') }}"
kind:
  type: str
  when: false
  default: "{{ name | replace('_', ' ') | title | replace(' ', '') }}"
