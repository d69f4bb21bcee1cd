- name: Wait until this node is ready, and if need be every member alive (`quire status` shows what is missing)
  ansible.builtin.command: "{{ quire_command }} status --format json"
  register: quire_health
  changed_when: false
  retries: "{{ quire_timeout | int // 2 }}"
  delay: 2
  until: >-
    quire_health.rc == 0 and (quire_health.stdout | from_json).quorum
    and 'not_ready' not in quire_health.stdout | from_json
    and (not quire_needs_all | bool
         or (quire_health.stdout | from_json).members | rejectattr('alive') | list | length == 0)
  when: not ansible_check_mode
