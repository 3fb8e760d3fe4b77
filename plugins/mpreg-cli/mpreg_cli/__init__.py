"""The program `mpreg`, and the operators' commands."""

PUBLIC_MODULES = {
    "mpreg_cli.program.dashboard": "for commands of plugins: the dashboard in one file, for what is over",
    "mpreg_cli.program.exits": "for commands of plugins: exit codes, and how a command ends with an error",
    "mpreg_cli.program.files": "for commands of plugins: YAML files as records",
    "mpreg_cli.program.groups": "for commands of plugins: groups of commands",
    "mpreg_cli.program.options": "for commands of plugins: options that many commands share",
    "mpreg_cli.program.picture": "for commands of plugins: what the dashboard shows of a run or a recording",
    "mpreg_cli.program.text": "for commands of plugins: JSON, plain tables, and texts that cannot steer a terminal",
    "mpreg_cli.program.progress_bar": "for commands of plugins: what to say while something takes long",
}
"""Module -> who may import what it exports."""
