"""Process tasks with the tag `gpu`, one at a time.

The model is loaded once and stays in memory. To submit a task:

coterie task submit --name ask --tag gpu --input '"how do you do"' --wait
"""

from collections.abc import Callable

from coterie import Client


def load_model() -> Callable[[str], str]:
    """Return a placeholder for a model that is slow to load, such as `torch.load("model.pt").cuda()`."""
    return lambda text: text[::-1]


model = load_model()
while task := Client().next_task(tags=["gpu"]):
    with task:  # an exception fails only this task; the loop continues
        task.complete(model(task.input))
