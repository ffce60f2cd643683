from django.urls import path

from shop import views

urlpatterns = [
    path("orders", views.create_order),
    path("orders/<int:order_id>", views.show_order),
    path("orders/<int:order_id>/<action>", views.start_job),
    path("stock/<warehouse>", views.sync_stock),
    path("jobs/<job_id>", views.job),
    path("workflows/<workflow_id>", views.workflow),
]
