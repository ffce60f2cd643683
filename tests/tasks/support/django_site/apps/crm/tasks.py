from fastcore_client import shared_task


@shared_task(queue="crm")
def cleanup() -> str:
    return "crm"
